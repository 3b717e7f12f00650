/** Reads flags as etcd does: with one dash or two, and from environment variables such as ETCD_DATA_DIR. */
import { parseUrl, type ServerUrl } from "../../base/config/peers.ts";
import { COMPACTION_MODES, retentionValue } from "../../base/config/retention.ts";
import { goDurationMs, integer, oneOf, type ValueReader } from "../../base/config/value-reader.ts";
import { LOG_LEVELS } from "../../base/observability/log-line.ts";
import { flag, option, type Parameters, type ValuesOf } from "../shared/command.ts";
import { UsageError } from "../shared/result.ts";
import { BUMP_OPTIONS } from "../shared/revision-bump.ts";
import { filePath } from "../shared/values.ts";

function listOf<T>(expected: string, parse: (text: string) => T | null): ValueReader<readonly [T, ...T[]]> {
  return {
    expected,
    read(text) {
      const [first = null, ...others] = text.split(",").map((part) => parse(part.trim()));
      return first !== null && others.every((other) => other !== null) ? [first, ...others] : null;
    },
  };
}

export interface NamedUrl extends ServerUrl {
  readonly name: string;
}

const urls = listOf("URLs such as http://10.0.0.1:2379, separated by commas", parseUrl);

const namedUrls = listOf("members such as a=http://10.0.0.1:2380,b=http://10.0.0.2:2380", (text) => {
  const [, name = "", rest = ""] = /^([^=]*)=(.*)$/.exec(text) ?? [];
  const url = parseUrl(rest);
  return url === null ? null : { name, ...url };
});

const label: ValueReader<string> = {
  expected: "a text of up to 250 characters",
  read: (text) => (/^\P{Cc}{1,250}$/u.test(text) ? text : null),
};

/** In etcd, a negative quota means none. */
const quotaBytes: ValueReader<number> = {
  expected: "a number of bytes",
  read(text) {
    if (!/^[+-]?(?:\d+|0x[\da-f]+)$/i.test(text)) return null;
    return text.startsWith("-") ? 0 : Math.min(Number(text.replace("+", "")), Number.MAX_SAFE_INTEGER);
  },
};

export const FLAGS = {
  name: option("NAME", label, "Name of this member", "default"),
  "data-dir": option("DIRECTORY", filePath, "Keep the files here instead of in NAME.etcd"),
  "listen-client-urls": option("URLS", urls, "Serve clients here", "http://localhost:2379"),
  "advertise-client-urls": option("URLS", urls, "Where clients reach this member, if not where it listens"),
  "listen-peer-urls": option("URLS", urls, "Serve the other members here", "http://localhost:2380"),
  "initial-advertise-peer-urls": option(
    "URLS",
    urls,
    "Where the other members reach this one, if not where it listens",
  ),
  "listen-metrics-urls": option("URLS", urls, "Also serve /metrics, /health, /livez and /readyz here"),
  "initial-cluster": option(
    "MEMBERS",
    namedUrls,
    "All members, as NAME=URL,NAME=URL. If not given, only this one",
  ),
  "initial-cluster-state": option(
    "STATE",
    oneOf(["new", "existing"]),
    'Use existing after "etcdctl member add"',
    "new",
  ),
  "initial-cluster-token": option("TEXT", label, "The same for all members of a new cluster", "etcd-cluster"),
  "snapshot-count": option("N", integer(1, 1_000_000_000), "Take a snapshot after this many log entries"),
  "auto-compaction-mode": option(
    "MODE",
    oneOf(COMPACTION_MODES),
    "Keep history by time or by revisions",
    "periodic",
  ),
  "auto-compaction-retention": option(
    "AMOUNT",
    retentionValue,
    "Keep this much history, such as 5m, or 1000 revisions; 0: up to 2,000,000 changes or 8 GiB",
    "0",
  ),
  "quota-backend-bytes": option("BYTES", quotaBytes, "Raise the alarm NOSPACE at this size; 0: never", "0"),
  "heartbeat-interval": option("MS", integer(1, 50_000), "Time between the heartbeats of a leader", "100"),
  "election-timeout": option(
    "MS",
    integer(1, 50_000),
    "Wait this long for a heartbeat, or up to twice as long",
    "1000",
  ),
  "watch-progress-notify-interval": option(
    "DURATION",
    goDurationMs,
    "How often idle watches are notified",
    "10m",
  ),
  "corrupt-check-time": option(
    "DURATION",
    goDurationMs,
    "How often members compare their data, if not every 5m; 0s: never",
  ),
  "log-level": option("LEVEL", oneOf([...LOG_LEVELS, "panic", "fatal"]), "Log from this level on", "info"),
  "cert-file": option("FILE", filePath, "The certificate for client URLs with https"),
  "key-file": option("FILE", filePath, "The key of --cert-file"),
  "trusted-ca-file": option("FILE", filePath, "Serve only clients with a certificate of these CAs"),
  "client-cert-auth": flag("Refuse to start without --trusted-ca-file"),
  "auto-tls": flag("Create a certificate if there is no --cert-file"),
  "peer-cert-file": option("FILE", filePath, "The certificate for connections between members"),
  "peer-key-file": option("FILE", filePath, "The key of --peer-cert-file"),
  "peer-trusted-ca-file": option("FILE", filePath, "The CAs that sign the certificates of members"),
  "peer-client-cert-auth": flag("Refuse to start without --peer-trusted-ca-file"),
  "peer-auto-tls": flag("Create a certificate if there is no --peer-cert-file, and verify no member"),
  insecure: flag("Not in etcd: let other machines connect without a certificate"),
  rejoin: flag(
    "Not in etcd: create the files of this member again after its disk was lost, while all others are running",
  ),
  restore: option("FILE", filePath, "Not in etcd: bootstrap the cluster with the data of this snapshot"),
  ...BUMP_OPTIONS,
  version: flag("Print the version of etcd whose API this is"),
} satisfies Parameters;

export type Flags = ValuesOf<typeof FLAGS>;

/** These tune parts that RaftKV lacks or tunes itself. They have a value. */
const IGNORED =
  /^(?:auth-token(?:-ttl)?|backend-.+|bcrypt-cost|compact.+|feature-gates|grpc-keepalive-.+|log-(?:format|outputs)|logger|max-.+|metrics|snapshot-catchup-entries|v2-deprecation|warning-.+)$/;

/** Like IGNORED, but without a value. */
const IGNORED_SWITCHES =
  /^(?:debug|enable-(?:grpc-gateway|pprof|v2)|initial-(?:corrupt-check|election-tick-advance)|pre-vote|socket-reuse-.+|strict-reconfig-check|unsafe-no-fsync)$/;

/**
 * Unknown variables are skipped, because other programs set some, such as ETCD_IMAGE. But without these, the member would
 * belong to another cluster, or admit other clients, than the operator expects.
 */
const REFUSED_VARIABLES =
  /^(?:cipher-suites|config-file|discovery(?:-srv|-endpoints)?|force-new-cluster|host-whitelist|tls-m..-version|wal-dir|.+-allowed-.+|.+-crl-file)$/;

type Environment = Readonly<Record<string, string | undefined>>;

/** Returns the values, and the names of the flags that have no effect. Flags win over variables. Throws UsageError. */
export function readFlags(
  args: readonly string[],
  environment: Environment,
): { readonly flags: Flags; readonly ignored: readonly string[] } {
  const given = new Map([...fromEnvironment(environment), ...fromArguments(args)]);
  const values = Object.entries(FLAGS).map(([name, parameter]) => {
    const text = given.get(name) || parameter.default;
    return [name, isSwitch(name) ? isTrue(name, text ?? "false") : parameter.read(text, `--${name}`)];
  });
  return {
    flags: Object.fromEntries(values),
    ignored: [...given.keys()].filter((name) => !Object.hasOwn(FLAGS, name)),
  };
}

function* fromEnvironment(environment: Environment): Generator<readonly [name: string, text: string]> {
  for (const [variable, text = ""] of Object.entries(environment)) {
    // Container images set ETCD_VERSION to a number.
    if (!variable.startsWith("ETCD_") || variable === "ETCD_VERSION" || text === "") continue;
    const name = currentName(variable.slice("ETCD_".length).toLowerCase().replaceAll("_", "-"));
    if (REFUSED_VARIABLES.test(name) && text !== "false") throw unsupported(variable);
    if (isKnown(name)) yield [name, text];
  }
}

function* fromArguments(args: readonly string[]): Generator<readonly [name: string, text: string]> {
  const rest = args.values();
  for (const arg of rest) {
    const [, written, value] = /^--?([^=]+)(?:=(.*))?$/s.exec(arg) ?? [];
    if (written === undefined) throw new UsageError(`unexpected argument ${JSON.stringify(arg)}`);
    const name = currentName(written);
    if (!isKnown(name)) throw unsupported(`--${written}`);
    const text = value ?? (isSwitch(name) ? "true" : rest.next().value);
    if (text === undefined) throw new UsageError(`--${written} needs a value`);
    yield [name, text];
  }
}

/** Several flags had a prefix before etcd 3.6. */
function currentName(name: string): string {
  return name.replace(/^experimental-/, "");
}

function isKnown(name: string): boolean {
  return Object.hasOwn(FLAGS, name) || IGNORED.test(name) || IGNORED_SWITCHES.test(name);
}

function isSwitch(name: string): boolean {
  return (FLAGS as Parameters)[name]?.placeholder === null || IGNORED_SWITCHES.test(name);
}

function isTrue(name: string, text: string): boolean {
  if (/^(?:[01tf]|true|false)$/i.test(text)) return /^[1t]/i.test(text);
  throw new UsageError(`--${name} must be true or false, not ${JSON.stringify(text)}`);
}

function unsupported(what: string): UsageError {
  return new UsageError(`${what} is not supported: "raftkv etcd --help" lists the flags`);
}
