/** Stories in which a source of one member changes while no agent runs. */
import type { Field } from "../../src/base/protobuf/message-writer.ts";
import { settingsFromSeed } from "../../src/sim/settings.ts";
import { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import {
  compactionRequest,
  parseResponseHeader,
  nestedField,
  etcdRequest,
  type SimEtcdRequest,
} from "../../src/sim/world/clients/etcd-messages.ts";
import { StandbyWriter, type StandbySyncContext } from "../../src/standby/claim.ts";
import { connectSource } from "../../src/standby/source.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { prepareRollback, refusalOf } from "./simulated-pair.ts";

/**
 * Each has changes, separated by spaces: "a=1" puts, "a=1,b=2" is a transaction, "-a" deletes a key, "-a..c" deletes a
 * range, and "compact" compacts.
 */
export interface History {
  readonly common: string;
  /** The standby gets these, and then the source is rolled back. */
  readonly lost?: string;
  /** The standby does not get these. */
  readonly later?: string;
  /** 0 for a source that begins without users. */
  readonly chanceOfAuth?: number;
}

/** Returns puts of so many keys. */
export function puts(prefix: string, count: number): string {
  return Array.from({ length: count }, (_, at) => `${prefix}${at}=1`).join(" ");
}

export function after(
  { common, lost, later, chanceOfAuth }: History,
  story: (pair: SourceAndStandby) => Promise<void>,
) {
  return atSite(
    1,
    async (source) => {
      const pair = new SourceAndStandby(source, { done: 0, unknown: 0, failed: 0 });
      await Promise.all([source.bootstrap(chanceOfAuth), pair.standby.bootstrap(0)]);
      await change(pair, common);
      const rollBack = prepareRollback(pair);
      await change(pair, lost);
      await pair.waitForStandbyCatchUp();
      await pair.stopOrKillAgents();
      if (lost !== undefined) await rollBack();
      await change(pair, later);
      await story(pair);
    },
    // Only the stories compact.
    { ...settingsFromSeed(1), history: { revisions: 10_000, bytes: 1_000_000 } },
    1,
  );
}

export async function change({ source }: SourceAndStandby, changes = ""): Promise<void> {
  const send = async (sent: SimEtcdRequest) => {
    const answer = await source.callEtcdApi(source.machines[0], sent);
    if (typeof answer === "string") throw new Error(answer);
    return parseResponseHeader(answer).revision;
  };
  for (const text of changes.split(" ").filter(Boolean))
    await send(
      text === "compact"
        ? compactionRequest(await send(etcdRequest("KV/Range", [1, "any"])))
        : requestOf(text),
    );
}

function requestOf(text: string): SimEtcdRequest {
  if (text.startsWith("-")) return etcdRequest("KV/DeleteRange", ...fieldsOf(text.slice(1), ".."));
  const pairs = text.split(",").map((pair) => fieldsOf(pair, "="));
  return etcdRequest("KV/Txn", ...pairs.map((pair) => nestedField(2, nestedField(2, ...pair))));
}

function fieldsOf(text: string, separator: string): Field[] {
  return text.split(separator).map((part, at) => [at + 1, part]);
}

/** Resolves to the answer, or to the text of the error. */
export async function ask(
  pair: SourceAndStandby,
  question: (connected: StandbySyncContext) => Promise<unknown>,
) {
  let answer: unknown;
  const refusal = await refusalOf(pair, async (parts) => {
    using claim = await StandbyWriter.acquireWriteAccessWithRetries(parts, new StandbyClient(parts));
    using source = await connectSource(parts.source, parts.clock);
    answer = await question({ dependencies: parts, source, writer: claim });
  });
  return refusal || answer;
}
