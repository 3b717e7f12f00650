/** Calls the service Limits of raft.proto. */
import { formatSize, limitCount, limitSize } from "../../../base/config/amounts.ts";
import {
  limitProblem,
  MEASURES,
  type Limit,
  type LimitSubject,
  type Measure,
} from "../../../engine/kv/limits.ts";
import { call, callWrite } from "../api.ts";
import { formatCount, utf8Of } from "../format.ts";
import { formatName } from "./name.ts";
import type { AsJson, Limit as WireLimit, LimitList, MeasureUse } from "../../../net/wire/wire.ts";

export const MEASURE_LABELS: Readonly<Record<Measure, string>> = {
  keys: "Keys",
  bytes: "Bytes",
  writesPerSecond: "Writes per second",
  writeBytesPerSecond: "Written bytes per second",
  readsPerSecond: "Reads per second",
  readBytesPerSecond: "Read bytes per second",
};

export interface LimitsInUse {
  readonly limits: readonly { readonly limit: Limit; readonly uses: readonly MeasureUse[] }[];
  readonly silentMembers: readonly string[];
}

export async function fetchLimits(): Promise<LimitsInUse> {
  const { limits, silentMembers } = await call<AsJson<LimitList>>("raftkv/ListLimits");
  return { limits: limits.map(({ limit, uses }) => ({ limit: limitOfJson(limit), uses })), silentMembers };
}

function limitOfJson(json: AsJson<WireLimit>): Limit {
  const measures = MEASURES.flatMap((measure) =>
    typeof json[measure] === "number" ? [[measure, json[measure]] as const] : [],
  );
  const subject: LimitSubject =
    json.user === ""
      ? { scope: "prefix", name: atob(json.prefix) }
      : { scope: "user", name: utf8Of(json.user) };
  return { ...subject, ...Object.fromEntries(measures), isDryRun: json.dryRun };
}

function subjectJson({ scope, name }: LimitSubject): object {
  if (scope === "prefix") return { prefix: btoa(name) };
  return {
    user: new TextDecoder("utf-8", { ignoreBOM: true }).decode(
      Uint8Array.from(name, (byte) => byte.charCodeAt(0)),
    ),
  };
}

export async function saveLimit(limit: Limit): Promise<void> {
  const problem = limitProblem(limit);
  if (problem !== null) throw new Error(`${problem}.`);
  const measures = Object.fromEntries(MEASURES.map((measure) => [measure, limit[measure]]));
  await callWrite("raftkv/SetLimit", { ...subjectJson(limit), ...measures, dryRun: limit.isDryRun });
}

export async function dropLimit(subject: LimitSubject): Promise<void> {
  await callWrite("raftkv/RemoveLimit", subjectJson(subject));
}

export function describeSubject({ scope, name }: LimitSubject): string {
  return name === "" ? "all keys" : `the ${scope} ${formatName(name)}`;
}

function countsBytes(measure: Measure): boolean {
  return /bytes/i.test(measure);
}

export function formatAmount(measure: Measure, amount: number): string {
  return countsBytes(measure) ? formatSize(amount) : formatCount(amount);
}

/** Reads "200", or for bytes also "20 MB" and "1.5GiB". */
export function parseAmount(measure: Measure, text: string): number {
  const amount = (countsBytes(measure) ? limitSize : limitCount).read(text.trim());
  if (amount === null) {
    throw new Error(
      `${MEASURE_LABELS[measure]}: "${text}" is not ${countsBytes(measure) ? "a size, such as 20 MB" : "a whole number"}.`,
    );
  }
  return amount;
}
