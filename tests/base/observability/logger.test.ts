import { describe, expect, test } from "bun:test";
import { join } from "node:path";

const LOGGER = join(import.meta.dir, "../../../src/base/observability/logger.ts");

/** Returns the command of a process that imports the logger and runs `code`. */
function script(code: string): string[] {
  return [
    process.execPath,
    "-e",
    `import { configureLogging, createLogger } from ${JSON.stringify(LOGGER)};\n${code}`,
  ];
}

/** Runs the process and returns what it wrote to stderr. */
async function stderrOf(code: string, exitCode = 0): Promise<string> {
  await using child = Bun.spawn(script(code), { stdin: "ignore", stdout: "pipe", stderr: "pipe" });
  const [errors, output] = await Promise.all([child.stderr.text(), child.stdout.text()]);
  expect(await child.exited).toBe(exitCode);
  expect(output).toBe("");
  return errors;
}

async function linesOf(code: string, exitCode = 0): Promise<Record<string, unknown>[]> {
  const lines = (await stderrOf(code, exitCode)).split("\n");
  expect(lines.pop()).toBe("");
  return lines.map((line) => JSON.parse(line));
}

describe("a process that logs", () => {
  test("writes one JSON object per line to stderr", async () => {
    const [line, ...more] = await linesOf(`
      configureLogging("info");
      createLogger("server", "storage").warn("removed a {torn} record", { bytes: 17, torn: 1 });`);
    expect(more).toEqual([]);
    expect(line).toEqual({
      time: expect.stringMatching(/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$/),
      level: "warn",
      logger: "server.storage",
      message: "removed a {torn} record",
      fields: { bytes: 17, torn: 1 },
    });
  });

  test("loses no line when it exits at once, even if a pipe cannot hold them all", async () => {
    const lines = await linesOf(
      `configureLogging("info");
      const logger = createLogger("test");
      for (let n = 0; n < 3000; n += 1) logger.info("x".repeat(100), { n });
      logger.error("y".repeat(200_000));
      process.exit(3);`,
      3,
    );
    expect(lines.length).toBe(3001);
    expect(lines.slice(0, 3000).map(({ fields }) => fields)).toEqual(
      Array.from({ length: 3000 }, (_, n) => ({ n })),
    );
    expect(lines.at(-1)).toMatchObject({ level: "error", message: "y".repeat(200_000) });
  });

  test("writes lines at the configured level and above", async () => {
    const lines = await linesOf(`
      const logger = createLogger("test");
      const logAll = (when) => {
        for (const level of ["debug", "info", "warn", "error"]) logger[level](when + " " + level);
      };
      logAll("before");
      configureLogging("error");
      logAll("error:");
      configureLogging("debug");
      logAll("debug:");
      configureLogging("warn");
      logAll("warn:");`);
    expect(lines.map(({ message }) => message)).toEqual([
      "error: error",
      "debug: debug",
      "debug: info",
      "debug: warn",
      "debug: error",
      "warn: warn",
      "warn: error",
    ]);
    expect(new Set(lines.map(({ logger }) => logger))).toEqual(new Set(["test"]));
  });

  test("continues when the reader of stderr has gone", async () => {
    await using child = Bun.spawn(
      script(`
        configureLogging("info");
        createLogger("test").info("first");
        for await (const _ of Bun.stdin.stream()) break;
        createLogger("test").info("second");
        process.stdout.write("alive");`),
      { stdin: "pipe", stdout: "pipe", stderr: "pipe" },
    );
    const reader = child.stderr.getReader();
    await reader.read();
    await reader.cancel();
    child.stdin.end();
    expect(await child.stdout.text()).toBe("alive");
    expect(await child.exited).toBe(0);
  });

  test("continues while the reader hangs, and reports the lines that it dropped", async () => {
    const logging = script(`
      configureLogging("info");
      for (let n = 0; n < 600; n += 1) createLogger("test").info("x".repeat(10_000), { n });
      await Bun.write(Bun.file(3), "logged\\n");`);
    // The reader begins only when all lines are logged.
    const pipeline = `d=$(mktemp -d); mkfifo $d/go; "$@" 2>&1 3>$d/go | { read _ <$d/go; cat; }; rm -r $d`;
    await using child = Bun.spawn(["sh", "-c", pipeline, "sh", ...logging], { stdout: "pipe" });
    const lines = (await child.stdout.text())
      .trimEnd()
      .split("\n")
      .map((line) => JSON.parse(line));
    const report = lines.pop();
    expect(lines.map(({ fields }) => fields.n)).toEqual(lines.map((_, n) => n));
    expect(report).toMatchObject({ logger: "log", fields: { lines: 600 - lines.length } });
  });

  test("writes short lines to a terminal", async () => {
    const chunks: Uint8Array[] = [];
    const ended = Promise.withResolvers<void>();
    await using child = Bun.spawn(
      script(`configureLogging("info"); createLogger("test").info("hello", { n: 1 });`),
      {
        terminal: {
          data: (_terminal, chunk) => void chunks.push(chunk.slice()),
          exit: () => ended.resolve(),
        },
      },
    );
    expect(await child.exited).toBe(0);
    await ended.promise;
    expect(Buffer.concat(chunks).toString()).toMatch(
      /^\d\d:\d\d:\d\d\.\d{3} INFO {2}test {2}hello {2}n=1\r\n$/,
    );
  });
});
