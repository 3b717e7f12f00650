/** Asks for the figures of `raftkv top`, and keeps the totals for the charts. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { LimitSubject } from "../../../engine/kv/limits.ts";
import type { ClientLoad, LoadFigures, PrefixLoad, TopReply, AsJson } from "../../../net/wire/wire.ts";
import { call } from "../api.ts";
import { utf8Of } from "../format.ts";
import { formatName } from "./name.ts";

const WINDOW_SECONDS = 5;
const ROWS = 15;
/** How far back the charts go. */
const KEPT_MS = 15 * 60_000;

export interface LoadRow {
  readonly name: string;
  readonly detail: string;
  readonly load: LoadFigures;
  /** What a limit for this row would be for. null: a client without a user, or the rest. */
  readonly subject: LimitSubject | null;
}

/** Per second. */
type LoadSample = Readonly<Record<"timeMs" | "calls" | "writes" | "bytesIn" | "bytesOut", number>>;

export interface Top extends Pick<TopReply, "total" | "members"> {
  /** The time that the figures cover. */
  readonly seconds: number;
  readonly clients: readonly LoadRow[];
  readonly hosts: readonly LoadRow[];
  readonly prefixes: readonly LoadRow[];
  readonly samples: readonly LoadSample[];
}

export async function fetchTop(last: Top | null): Promise<Top> {
  const { windowMs, total, members, clients, hosts, prefixes } = await call<AsJson<TopReply>>("raftkv/Top", {
    seconds: WINDOW_SECONDS,
    limit: ROWS,
  });
  const [timeMs, seconds] = [Date.now(), Math.max(windowMs, 1) / 1000];
  const kept =
    last?.samples.filter((sample) => sample.timeMs > timeMs - KEPT_MS && sample.timeMs < timeMs) ?? [];
  const sample = {
    timeMs,
    calls: total.calls / seconds,
    writes: total.writes / seconds,
    bytesIn: total.bytesIn / seconds,
    bytesOut: total.bytesOut / seconds,
  };
  return {
    seconds,
    total,
    members,
    clients: clients.map(clientRow),
    hosts: hosts.map(clientRow),
    prefixes: prefixes.map(prefixRow),
    samples: [...kept, sample],
  };
}

function clientRow({ address, port, user, method, key, load }: AsJson<ClientLoad>): LoadRow {
  const host = address.includes(":") ? `[${address}]` : address;
  const name: ByteString = utf8Of(user);
  return {
    // The user name is last, so that no name can pass for an address.
    name: `${formatName(utf8Of(port === 0 ? address || "unknown" : `${host}:${port}`))}${user === "" ? "" : ` · ${formatName(name)}`}`,
    detail: `${method} ${formatName(atob(key))}`,
    load,
    subject: user === "" ? null : { scope: "user", name },
  };
}

function prefixRow({ prefix, isRest, isNested, load }: AsJson<PrefixLoad>): LoadRow {
  const name = atob(prefix);
  const detail = [
    isRest && "without the longer prefixes in this table",
    isNested && "part of a shorter prefix",
  ];
  return {
    name: formatName(name) || "(other keys)",
    detail: detail.filter(Boolean).join("; "),
    load,
    subject: name === "" ? null : { scope: "prefix", name },
  };
}
