import { setTimeout as sleep } from "node:timers/promises";
import { integer } from "../../../base/config/value-reader.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendConnection, isUnknownCall } from "../../../client/frontend-connection.ts";
import { services } from "../../../net/wire/definition.ts";
import type { TopReply } from "../../../net/wire/wire.ts";
import { MAX_ROWS, MAX_SECONDS } from "../../../net/wire/arguments.ts";
import { clientCommand } from "../../shared/client-command.ts";
import { flag, option } from "../../shared/command.ts";
import { done } from "../../shared/result.ts";
import { printRemark, printText } from "../../shared/terminal.ts";
import { seconds } from "../../shared/values.ts";
import { topJson, topText, type Screen } from "./top-view.ts";

/** The terminal's second screen, without a cursor and without wrapping, and back. */
const ENTER_SCREEN = "\u001B[?1049h\u001B[?25l\u001B[?7l";
const LEAVE_SCREEN = "\u001B[?7h\u001B[?25h\u001B[?1049l";
const CLEAR_SCREEN = "\u001B[H\u001B[J";

const MIN_INTERVAL_MS = 100;

export const topCommand = clientCommand({
  name: "top",
  summary: "Show which clients and prefixes load the cluster",
  details:
    "Rows are ranked by LOAD: their share of the work, estimated from operations and sizes. The other figures are per second, " +
    "except for WATCHES and LAGGING. TIME includes waiting. A ~ marks a row whose figures are estimates. Ctrl-C ends it. " +
    "With --json, each update is one line, with sums over the window. It needs root.",
  options: {
    once: flag("Print the tables once, and exit"),
    interval: option("TIME", seconds, "The time between two updates", "1"),
    window: option("SECONDS", integer(1, MAX_SECONDS), "How far to look back", "5"),
    limit: option("ROWS", integer(1, MAX_ROWS), "The most rows of each table", "20"),
  },
  timeoutSeconds: 5,
  examples: ["top", "top --once --json", "top --once --window 30 --limit 100"],
  async run({ once, interval, window, limit, json, address, timeout, dialer }) {
    const ask = async (connection: FrontendConnection): Promise<TopReply> => {
      try {
        const rpc = services.Load.Top;
        return (await connection.call(rpc, { seconds: window, limit })) as TopReply;
      } catch (error) {
        if (!isUnknownCall(error)) throw error;
        const why = `${address} is too old to show its load: upgrade it, or give another member with --address`;
        throw new RaftKvError("failedPrecondition", why, { cause: error });
      }
    };
    if (once) {
      using connection = new FrontendConnection(address, timeout, dialer);
      const reply = await ask(connection);
      return done(topText(reply, { ...screenSize(), rows: Infinity }), topJson(reply));
    }
    return {
      kind: "job",
      async run(signal) {
        using connection = new FrontendConnection(address, timeout, dialer);
        await follow(() => ask(connection), Math.max(MIN_INTERVAL_MS, interval), json, signal);
        return { kind: "done", exitCode: 0, output: { stdout: null, stderr: null, json: null } };
      },
    };
  },
});

/** Only the first call must succeed: a cluster in trouble may miss later ones. */
async function follow(
  ask: () => Promise<TopReply>,
  intervalMs: number,
  json: boolean,
  signal: AbortSignal,
): Promise<void> {
  const isLive = process.stdout.isTTY && !json && process.env["TERM"] !== "dumb";
  const show = async (reply: TopReply | RaftKvError): Promise<boolean> => {
    if (reply instanceof RaftKvError) {
      const line = `raftkv: ${reply.message}; trying again`;
      if (isLive) return printText(`${CLEAR_SCREEN}${line}`);
      return printRemark(line).then(() => true);
    }
    if (json) return printText(`${JSON.stringify(topJson(reply))}\n`);
    if (isLive) return printText(`${CLEAR_SCREEN}${topText(reply, screenSize())}`);
    return printText(`${topText(reply, { ...screenSize(), rows: Infinity })}\n\n`);
  };
  let reply: TopReply | RaftKvError = await ask();
  if (isLive) await printText(ENTER_SCREEN);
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
    if (isLive) await printText(LEAVE_SCREEN);
  }
}

function screenSize(): Screen {
  const { isTTY, columns, rows } = process.stdout;
  return { columns: (isTTY && columns) || Infinity, rows: (isTTY && rows) || Infinity };
}
