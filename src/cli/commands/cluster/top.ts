import { existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import type { TopReply } from "../../../net/wire/wire.ts";
import { TOP_COMMAND_MAX_ROWS, TOP_COMMAND_MAX_SAMPLING_SECONDS } from "../../../net/wire/arguments.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, option } from "../../shared/command.ts";
import { silentResult, successResult } from "../../shared/result.ts";
import { printNotice, printText, markTrustedEscapeCodes, printData } from "../../shared/terminal.ts";
import { pastTimeReader, timeoutMsReader } from "../../shared/values.ts";
import { topReplyToJson, formatTopTables, type TerminalSize } from "./top-view.ts";

/** Escape codes that enter and leave the alternate screen, with the cursor and line wrapping off. */
const ENTER_ALTERNATE_SCREEN = markTrustedEscapeCodes("\u001B[?1049h\u001B[?25l\u001B[?7l");
const LEAVE_ALTERNATE_SCREEN = markTrustedEscapeCodes("\u001B[?7h\u001B[?25h\u001B[?1049l");
const CLEAR_SCREEN = markTrustedEscapeCodes("\u001B[H\u001B[J");

const MIN_REFRESH_INTERVAL_MS = 100;
const CTRL_C = 3;
const PROC_STAT_PATH = "/proc/self/stat";

export const topCommand = defineClientCommand({
  name: "top",
  summary: "Show which clients and prefixes load the cluster",
  details:
    "Rows are ranked by LOAD: their share of the work, estimated from operations and sizes. The other figures are per second, " +
    "except for WATCHES and LAGGING. TIME includes waiting. A ~ marks a row whose figures are estimates. q or Ctrl-C ends it. " +
    "With --json, each update is one line, with sums over the window. It needs root.",
  options: {
    once: booleanFlag("Print the tables once, and exit"),
    at: option(
      "TIME",
      pastTimeReader,
      'Print a minute of the last 24 hours, such as 03:10 or "10m ago", and exit',
    ),
    interval: option("TIME", timeoutMsReader, "The time between two updates", "1"),
    window: option(
      "SECONDS",
      integerReader(1, TOP_COMMAND_MAX_SAMPLING_SECONDS),
      "How far to look back, without --at",
      "5",
    ),
    limit: option("ROWS", integerReader(1, TOP_COMMAND_MAX_ROWS), "The most rows of each table", "20"),
  },
  loginUnavailableAdvice:
    "Instead of --user, use --secret FILE on the machine of a member, or a client certificate",
  defaultTimeoutSeconds: 5,
  examples: ["top", "top --at 03:10", "top --once --json", "top --once --window 30 --limit 100"],
  async run({ once, at, interval, window, limit, json, address, timeout, dialer }) {
    const ask = (connection: FrontendConnection): Promise<TopReply> =>
      connection.call(nativeRpcDescriptor("Load", "Top"), { seconds: window, limit, atMs: at?.timeMs });
    if (once || at !== null) {
      using connection = new FrontendConnection(address, timeout, dialer);
      const reply = await ask(connection);
      if (at !== null && reply.atMs === undefined)
        throw new RaftKvError("failedPrecondition", `${address} is too old to show past load: upgrade it`);
      return successResult(
        formatTopTables(reply, { ...screenSize(), rows: Infinity }, at?.zone),
        topReplyToJson(reply),
      );
    }
    return {
      kind: "job",
      async run(signal) {
        using connection = new FrontendConnection(address, timeout, dialer);
        using quit = listenForQuitKey();
        const ended = AbortSignal.any([signal, quit.signal]);
        // Close the connection on quit, so that a hung call does not delay the exit.
        ended.addEventListener("abort", () => connection[Symbol.dispose]());
        await keepRefreshingDisplay(
          () => ask(connection),
          Math.max(MIN_REFRESH_INTERVAL_MS, interval),
          json,
          ended,
        ).catch((error: unknown) => {
          if (!ended.aborted) throw error;
        });
        return silentResult(0);
      },
    };
  },
});

/**
 * Returns a signal that is aborted when the user presses q. In a pipeline, keyboard input is left to other programs,
 * such as a pager.
 */
function listenForQuitKey(): Disposable & { readonly signal: AbortSignal } {
  const quit = new AbortController();
  const keys = isTerminal("stdout") && process.stdin.isTTY && isInForeground() ? process.stdin : null;
  const onKeys = (typed: Buffer): void => {
    // In raw mode, the terminal does not turn Ctrl-C into SIGINT, so the process sends the signal itself.
    if (typed.includes(CTRL_C)) process.kill(process.pid, "SIGINT");
    else if (/^q+\s*$/i.test(typed.toString())) quit.abort();
  };
  keys
    ?.setRawMode(true)
    .on("data", onKeys)
    .on("error", () => quit.abort());
  return {
    signal: quit.signal,
    [Symbol.dispose]: () => void keys?.off("data", onKeys).setRawMode(false).pause(),
  };
}

/**
 * Returns whether this process is in the terminal's foreground group. A background process, such as one run by
 * `timeout`, is stopped with SIGTTIN if it reads the terminal.
 */
function isInForeground(): boolean {
  if (!existsSync(PROC_STAT_PATH)) return true;
  const fields = readFileSync(PROC_STAT_PATH, "latin1")
    .replace(/^.*\) /s, "")
    .split(" ");
  const [group, foregroundGroup] = [fields[2], fields[5]];
  return group === foregroundGroup;
}

/**
 * Refreshes the display until `signal` aborts. Rejects if the first call fails or permission is denied. Any other
 * failure is displayed, and the call is retried.
 */
async function keepRefreshingDisplay(
  ask: () => Promise<TopReply>,
  intervalMs: number,
  json: boolean,
  signal: AbortSignal,
): Promise<void> {
  const isLive = isTerminal("stdout") && !json && process.env["TERM"] !== "dumb";
  const show = async (reply: TopReply | RaftKvError): Promise<boolean> => {
    if (reply instanceof RaftKvError) {
      const line = `raftkv: ${reply.message}; trying again`;
      if (isLive) return printText(`${CLEAR_SCREEN}${line}`);
      return printNotice(line).then(() => true);
    }
    if (json) return printData(`${JSON.stringify(topReplyToJson(reply))}\n`);
    if (isLive) return printText(`${CLEAR_SCREEN}${formatTopTables(reply, screenSize())}`);
    return printText(`${formatTopTables(reply, { ...screenSize(), rows: Infinity })}\n\n`);
  };
  let reply: TopReply | RaftKvError = await ask();
  if (isLive) await printText(ENTER_ALTERNATE_SCREEN);
  try {
    while (!signal.aborted && (await show(reply))) {
      await sleep(intervalMs, null, { signal }).catch(() => {});
      if (signal.aborted) return;
      reply = await ask().catch((error: unknown) => {
        if (error instanceof RaftKvError && error.code !== "permissionDenied") return error;
        throw error;
      });
    }
  } finally {
    if (isLive) await printText(LEAVE_ALTERNATE_SCREEN);
  }
}

function screenSize(): TerminalSize {
  if (!isTerminal("stdout")) return { columns: Infinity, rows: Infinity };
  const { columns, rows } = process.stdout;
  return { columns: columns || Infinity, rows: rows || Infinity };
}
