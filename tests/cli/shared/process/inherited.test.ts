import { expect, test } from "bun:test";
import { constants } from "node:fs";
import { isFileOfCaller } from "../../../../src/cli/shared/process/inherited.ts";

// The values for macOS are those of kqueue_stat and pipe_stat in xnu's source.
test.each([
  ["an epoll of Linux", 0o600, 1057, false],
  ["a kqueue of macOS", constants.S_IFIFO, 0, false],
  ["a pipe of macOS", constants.S_IFIFO | 0o660, 0, true],
  ["a named pipe without permissions", constants.S_IFIFO, 12, true],
  ["a socket", constants.S_IFSOCK | 0o666, 0, true],
  ["a file", constants.S_IFREG | 0o644, 12, true],
])("whether %s is passed on to a child", (_, mode, ino, isPassedOn) => {
  expect(isFileOfCaller({ mode, ino })).toBe(isPassedOn);
});
