/** Calls the `Limits` service of raft.proto, which manages quotas and rate limits. */
import { formatSize, countLimitReader, sizeLimitReader } from "../../../base/config/amounts.ts";
import {
  limitValidationError,
  LIMIT_MEASURES,
  type Limit,
  type LimitSubject,
  type LimitMeasure,
} from "../../../engine/kv/limits.ts";
import { call, callWrite } from "../api.ts";
import { formatCount, toUtf8ByteString } from "../format.ts";
import { formatKeyOrUserName } from "./name.ts";
import type { AsJson, Limit as WireLimit, LimitList, MeasureUse } from "../../../net/wire/wire.ts";

export const MEASURE_LABELS: Readonly<Record<LimitMeasure, string>> = {
  keys: "Keys",
  bytes: "Bytes",
  writesPerSecond: "Writes per second",
  writeBytesPerSecond: "Written bytes per second",
  readsPerSecond: "Reads per second",
  readBytesPerSecond: "Read bytes per second",
};

export interface LimitsWithUsage {
  readonly limits: readonly { readonly limit: Limit; readonly uses: readonly MeasureUse[] }[];
  readonly silentMembers: readonly string[];
}

export async function fetchLimits(): Promise<LimitsWithUsage> {
  const { limits, silentMembers } = await call<AsJson<LimitList>>("raftkv/ListLimits");
  return { limits: limits.map(({ limit, uses }) => ({ limit: limitOfJson(limit), uses })), silentMembers };
}

function limitOfJson(json: AsJson<WireLimit>): Limit {
  const measures = LIMIT_MEASURES.flatMap((measure) =>
    typeof json[measure] === "number" ? [[measure, json[measure]] as const] : [],
  );
  const subject: LimitSubject =
    json.user === ""
      ? { scope: "prefix", name: atob(json.prefix) }
      : { scope: "user", name: toUtf8ByteString(json.user) };
  return { ...subject, ...Object.fromEntries(measures), isDryRun: json.dryRun };
}

function limitSubjectToJson({ scope, name }: LimitSubject): object {
  if (scope === "prefix") return { prefix: btoa(name) };
  return {
    user: new TextDecoder("utf-8", { ignoreBOM: true }).decode(
      Uint8Array.from(name, (byte) => byte.charCodeAt(0)),
    ),
  };
}

export async function saveLimit(limit: Limit): Promise<void> {
  const problem = limitValidationError(limit);
  if (problem !== null) throw new Error(`${problem}.`);
  const measures = Object.fromEntries(LIMIT_MEASURES.map((measure) => [measure, limit[measure]]));
  await callWrite("raftkv/SetLimit", { ...limitSubjectToJson(limit), ...measures, dryRun: limit.isDryRun });
}

export async function dropLimit(subject: LimitSubject): Promise<void> {
  await callWrite("raftkv/RemoveLimit", limitSubjectToJson(subject));
}

export function describeSubject({ scope, name }: LimitSubject): string {
  return name === "" ? "all keys" : `the ${scope} ${formatKeyOrUserName(name)}`;
}

function isMeasuredInBytes(measure: LimitMeasure): boolean {
  return /bytes/i.test(measure);
}

export function formatAmount(measure: LimitMeasure, amount: number): string {
  return isMeasuredInBytes(measure) ? formatSize(amount) : formatCount(amount);
}

/** Parses a number such as "200". A byte amount may have a unit, as in "20 MB" or "1.5GiB". */
export function parseAmount(measure: LimitMeasure, text: string): number {
  const amount = (isMeasuredInBytes(measure) ? sizeLimitReader : countLimitReader).read(text.trim());
  if (amount === null) {
    throw new Error(
      `${MEASURE_LABELS[measure]}: "${text}" is not ${isMeasuredInBytes(measure) ? "a size, such as 20 MB" : "a whole number"}.`,
    );
  }
  return amount;
}
