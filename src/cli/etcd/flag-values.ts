/** Parsers for the values of etcd's flags. They accept every spelling that etcd accepts. */
import { unescape } from "node:querystring";
import { formatUrl, parseUrl, type ServerUrl } from "../../base/config/peers.ts";
import { JWT_SIGNING_ALGORITHMS, type AuthTokenSettings } from "../../base/config/token-kind.ts";
import {
  goDurationMsReader,
  caseInsensitive,
  oneOf,
  type ValueReader,
} from "../../base/config/value-reader.ts";
import { LOG_LEVELS, type LogLevel } from "../../base/observability/log-line.ts";

type NonEmptyList<T> = readonly [T, ...T[]];

/** Returns a reader of comma-separated lists. It drops empty and repeated items, which templates often produce. */
function commaListReader<T>(
  expected: string,
  parse: (text: string) => T | null,
): ValueReader<NonEmptyList<T>> {
  return {
    expected,
    isList: true,
    read(text) {
      const parts = new Set(text.split(",").map((part) => part.trim()));
      const [first = null, ...others] = [...parts].filter((part) => part !== "").map(parse);
      return first !== null && others.every((other) => other !== null) ? [first, ...others] : null;
    },
  };
}

export interface NamedPeerUrl extends ServerUrl {
  readonly name: string;
  /** If the URL was generated from an --initial-cluster pattern, that pattern, such as "m{n}=http://m{n}.example:2380". */
  readonly pattern?: string;
  /**
   * The member's "host:port". If set, the initial members are sorted by it instead of by `name`. SRV discovery needs
   * that, because it does not learn the other members' real names.
   */
  readonly sortKey?: string;
}

function parseHttpOrSocketUrl(text: string): ServerUrl | null {
  // Strip brackets around a host that is not IPv6. Earlier etcd releases accept them, so some templates bracket IPv4
  // addresses too.
  const bare = text.replace(/^(\w+:\/\/)\[([^:\]]+)\]/, "$1$2");
  return parseSocketUrl(text) ?? parseUrl(bare.replace(/^https?:/i, (scheme) => scheme.toLowerCase()));
}

/** Parses a peer URL. Other members receive the URL as text, so it is rejected unless its formatted form can be parsed again. */
function parsePeerUrl(text: string): ServerUrl | null {
  const url = parseHttpOrSocketUrl(text);
  return url === null ? null : parseUrl(formatUrl(url));
}

/**
 * Parses a unix:// or unixs:// URL. As in etcd, the host is part of the path: unix://localhost:2379 is the socket file
 * "localhost:2379" in the working directory.
 */
function parseSocketUrl(text: string): ServerUrl | null {
  const [, secure, path] = /^unix(s?):(?:\/\/|(?!\/\/))([^\0]+)$/i.exec(text) ?? [];
  if (path === undefined) return null;
  return { host: "localhost", port: 0, isTls: secure !== "", socketPath: unescape(path) };
}

export const clientUrlsReader: ValueReader<NonEmptyList<ServerUrl>> = commaListReader(
  "URLs such as http://10.0.0.1:2379 or unix:///run/etcd.sock, separated by commas",
  parseHttpOrSocketUrl,
);

export const peerUrlsReader: ValueReader<NonEmptyList<ServerUrl>> = commaListReader(
  "URLs such as http://10.0.0.1:2380 or unix://peer:2380 (up to 105 ASCII characters, no spaces), separated by commas",
  parsePeerUrl,
);

function parseNamedPeerUrl(text: string): NamedPeerUrl | null {
  const [, name = "", rest = ""] = /^([^=]*)=(.*)$/.exec(text) ?? [];
  const url = parsePeerUrl(rest.trim());
  return url === null ? null : { name, ...url };
}

/** Replaces each {n} in an --initial-cluster pattern with `ordinal`. Returns null if the resulting URL is invalid. */
export function expandMemberPattern(pattern: string, ordinal: number): NamedPeerUrl | null {
  const url = parseNamedPeerUrl(pattern.replaceAll("{n}", String(ordinal)));
  return url && { ...url, pattern };
}

/** Reads --initial-cluster. A pattern with {n} always stands for three initial members, with n = 0, 1 and 2. */
export const initialClusterReader: ValueReader<NonEmptyList<NamedPeerUrl>> = {
  expected:
    "members such as a=http://10.0.0.1:2380,b=http://10.0.0.2:2380, or one pattern such as m{n}=http://m{n}.example:2380",
  read(text) {
    if (!text.includes("{n}")) return commaListReader("", parseNamedPeerUrl).read(text);
    if (!/^[^=,]*\{n\}[^=,]*=[^,]*\{n\}[^,]*$/.test(text)) return null;
    const [first, second, third] = [0, 1, 2].map((ordinal) => expandMemberPattern(text.trim(), ordinal));
    return first && second && third ? [first, second, third] : null;
  },
};

export function readerOfTextMatching(form: RegExp, expected: string): ValueReader<string> {
  return { expected, read: (text) => (form.test(text) ? text : null) };
}

export const textListReader: ValueReader<NonEmptyList<string>> = commaListReader(
  "names, separated by commas",
  (text) => text,
);

export const corsOriginsReader: ValueReader<NonEmptyList<string>> = commaListReader(
  "* or origins such as https://example.com:8443, separated by commas",
  (text) => (/^(?:\*|https?:\/\/[^\s/]+)$/i.test(text) ? text : null),
);

export const shortTextReader: ValueReader<string> = {
  expected: "a text of up to 250 characters",
  read: (text) => (/^\P{Cc}{1,250}$/u.test(text) ? text : null),
};

/** Parses an integer in Go syntax, where 0x10, 0o20, 020, 0b10000 and 1_6 all mean 16. */
function parseGoStyleInteger(text: string): number | null {
  const [, sign, digits] = /^([+-]?)(\d(?:_?[\da-fox])*)$/i.exec(text) ?? [];
  if (digits === undefined || /^\d[\d_]*e/i.test(digits)) return null;
  const value = Number(digits.replaceAll("_", "").replace(/^0(?=\d)/, "0o"));
  if (Number.isNaN(value)) return null;
  return sign === "-" ? 0 - value : value;
}

/** Returns a reader of Go integers from `min` to `max`. Values are clamped to Number.MAX_SAFE_INTEGER. */
export function goStyleIntegerReader(min: number, max: number = Infinity): ValueReader<number> {
  return {
    expected: max === Infinity ? `an integer of at least ${min}` : `an integer from ${min} to ${max}`,
    read(text) {
      const value = parseGoStyleInteger(text);
      return value === null || value < min || value > max ? null : Math.min(value, Number.MAX_SAFE_INTEGER);
    },
  };
}

/**
 * Reads --quota-backend-bytes. A negative value means "no quota" in etcd. It is converted to 0, which means "no quota"
 * in RaftKV.
 */
export const quotaBytesReader: ValueReader<number> = {
  expected: "a number of bytes",
  read(text) {
    const value = goStyleIntegerReader(-Infinity).read(text);
    return value === null ? null : Math.max(0, value);
  },
};

const LOG_LEVEL_ALIASES: ReadonlyMap<string, LogLevel> = new Map([
  ["warning", "warn"],
  ["dpanic", "error"],
  ["panic", "error"],
  ["fatal", "error"],
]);

export const etcdLogLevelReader: ValueReader<LogLevel> = caseInsensitive({
  expected: `one of ${LOG_LEVELS.join(", ")}, panic, fatal`,
  read: (text) => oneOf(LOG_LEVELS).read(text) ?? LOG_LEVEL_ALIASES.get(text) ?? null,
});

export const tlsVersionReader: ValueReader<"TLS1.2" | "TLS1.3"> = oneOf(["TLS1.2", "TLS1.3"]);

const DEFAULT_JWT_TTL = "5m";

export const authTokenFlagReader: ValueReader<AuthTokenSettings> = {
  expected: `simple, or jwt,sign-method=METHOD,priv-key=FILE[,pub-key=FILE][,ttl=5m] with one of ${JWT_SIGNING_ALGORITHMS.join(", ")}`,
  read(text) {
    const [kind, ...parts] = text.split(",");
    const pairs = parts.map((part) => part.split("="));
    const options = new Map(pairs.map(([name, value]) => [name, value]));
    if (options.size < pairs.length || pairs.some((pair) => pair.length !== 2)) return null;
    if (kind === "simple") return { kind };
    const method = oneOf(JWT_SIGNING_ALGORITHMS).read(options.get("sign-method") ?? "");
    const lifetimeMs = goDurationMsReader.read(options.get("ttl") || DEFAULT_JWT_TTL);
    const [privateKeyPath, publicKeyPath] = [options.get("priv-key") || null, options.get("pub-key") || null];
    if (kind !== "jwt" || method === null || lifetimeMs === null) return null;
    if (privateKeyPath === null && (publicKeyPath === null || method.startsWith("HS"))) return null;
    return { kind, method, privateKeyPath, publicKeyPath, lifetimeMs };
  },
};
