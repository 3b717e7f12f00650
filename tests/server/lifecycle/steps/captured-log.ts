import * as logger from "../../../../src/base/observability/logger.ts";
import { spyOn } from "bun:test";
import { VirtualTime } from "../../../virtual-time.ts";

/** Collects the lines of code that creates its own logger, until this is disposed of. */
export function capturedLog(): Disposable & { readonly lines: readonly string[] } {
  const { log, lines } = new VirtualTime();
  const spy = spyOn(logger, "createLogger").mockReturnValue(log);
  return { lines, [Symbol.dispose]: () => spy.mockRestore() };
}
