import { expect, spyOn, test } from "bun:test";
import type { RawCommandLineOptions } from "../../../src/cli/shared/command.ts";
import {
  resolveConnectionTarget,
  type ConnectionTarget,
} from "../../../src/cli/shared/connection/destination.ts";
import * as terminal from "../../../src/cli/shared/terminal.ts";

const SHELL = { ENDPOINTS: "https://a:1,https://b:1", CACERT: "ca", CERT: "c", KEY: "k", USER: "u:p:q" };
const NO_CREDENTIALS = { tlsFiles: null, loginOptions: null };

async function resolved(
  given: RawCommandLineOptions,
  variables: RawCommandLineOptions = SHELL,
): Promise<ConnectionTarget & { remark: string }> {
  using remark = spyOn(terminal, "printNotice").mockResolvedValue();
  using cleanup = new DisposableStack();
  for (const [name, text] of Object.entries(variables)) {
    process.env[`ETCDCTL_${name}`] = text;
    cleanup.defer(() => void delete process.env[`ETCDCTL_${name}`]);
  }
  return {
    ...(await resolveConnectionTarget({ given, httpsOption: null })),
    remark: remark.mock.calls.join(),
  };
}

test.each<[RawCommandLineOptions, object]>([
  [
    { endpoints: "b:1" },
    {
      tlsFiles: { ca: "ca", cert: "c", key: "k" },
      loginOptions: { userName: "u", etcdctlPassword: "p:q" },
      remark: "",
    },
  ],
  [
    { endpoints: "b:1", cacert: "own", user: "v" },
    { tlsFiles: { ca: "own" }, loginOptions: { userName: "v", etcdctlPassword: undefined } },
  ],
  [{ endpoints: "a:1,c:1" }, { ...NO_CREDENTIALS, remark: expect.stringContaining("c:1 is not in") }],
  [{ address: "a:1" }, { ...NO_CREDENTIALS, remark: "" }],
  [{ secret: "s" }, { ...NO_CREDENTIALS, remark: expect.stringContaining("--secret is given") }],
])("in a shell for etcdctl, %j gets only the credentials that are meant for it", async (given, expected) => {
  expect(await resolved(given)).toMatchObject(expected);
});

test("as in etcdctl, an http:// endpoint gets no TLS, and a separate password leaves the name whole", async () => {
  expect(
    await resolved({ endpoints: "http://a:1" }, { CACERT: "ca", USER: "a:b", PASSWORD: "p" }),
  ).toMatchObject({ tlsFiles: null, loginOptions: { userName: "a:b", etcdctlPassword: "p" } });
});

test.each<[RawCommandLineOptions, string]>([
  [{ address: "a:1", endpoints: "a:1" }, "exclude each other"],
  [{ tls: "d", cacert: "ca" }, "--tls and --cacert exclude"],
  [{ key: "k" }, "--cert and --key belong together"],
])("%j is refused", async (given, message) => {
  await expect(resolved(given, {})).rejects.toThrow(message);
});
