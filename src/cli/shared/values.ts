/** Parsers for the values of options and arguments. More parsers are in base/config/value-reader.ts. */
import { isIP } from "node:net";
import {
  parseRevisionOrTime,
  REVISION_OR_TIME_SYNTAX,
  parseTzVariable,
  type RevisionOrTime,
} from "../../backup/undo/past-point.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { SeedServer } from "../../frontend/seed-search.ts";
import {
  ADDRESS_SYNTAX_HINT,
  parseAddress,
  parseAddresses,
  parseHostAndPort,
  parsePeersOrBareIds,
  parsePeers,
  PEERS_SYNTAX_HINT,
} from "../../base/config/peers.ts";
import { goDurationMsReader, type ValueReader } from "../../base/config/value-reader.ts";
import { UsageError } from "./result.ts";

interface AddressReader<T> extends ValueReader<T> {
  readonly isAddress: true;
}

const MAX_TIMEOUT_SECONDS = 3600;
/** A timer cannot run for 25 days. */
const MAX_WAIT_DAYS = 24;

export const verbatimTextReader: ValueReader<string> = { expected: "text", read: (text) => text };

/**
 * Reads a key or a value. Text with U+FFFD is refused, because the runtime puts that character in place of bytes that
 * are not UTF-8.
 */
export const utf8TextReader: ValueReader<string> = {
  expected: "UTF-8 text",
  read: (text) => (text.includes("\uFFFD") ? null : text),
};

/** The name of a user or a role. */
export const userOrRoleNameReader: ValueReader<string> = {
  expected: "a name",
  read: (text) => utf8TextReader.read(text) || null,
};

export const filePathReader: ValueReader<string> = {
  expected: "a path",
  read: (text) => text.replace(/(?<=.)\/+$/, "") || null,
};

/** Reads a directory path. It refuses "-", which conventionally means stdout. */
export const directoryPathReader: ValueReader<string> = {
  expected: "the path of a directory",
  read: (text) => (text === "-" ? null : filePathReader.read(text)),
};

/** Returns the milliseconds of a time such as "1d12h" or "500ms". A number without a unit is seconds. */
function parseDurationMs(text: string): number {
  const inHours = text.replace(/^(\d+(?:\.\d+)?)d/, (_, days: string) => `${Number(days) * 24}h`);
  return Math.round(goDurationMsReader.read(/^[\d.]+$/.test(text) ? `${text}s` : inHours) ?? NaN);
}

/** Reads a timeout or interval, and returns milliseconds. */
export const timeoutMsReader: ValueReader<number> = {
  expected: `a number of seconds up to ${MAX_TIMEOUT_SECONDS}, or a time such as 500ms, 5s or 2m`,
  read: (text) => (parseDurationMs(text) <= MAX_TIMEOUT_SECONDS * 1000 ? parseDurationMs(text) : null),
};

/** Reads how long to wait, and returns milliseconds. */
export const waitMsReader: ValueReader<number> = {
  expected: `0, or a time up to ${MAX_WAIT_DAYS}d, such as 500ms, 30s or 2h`,
  read: (text) => (parseDurationMs(text) <= MAX_WAIT_DAYS * 86_400_000 ? parseDurationMs(text) : null),
};

/** Reads a lease's TTL, and returns whole seconds. */
export const ttlSecondsReader: ValueReader<number> = {
  expected: "a time in whole seconds, such as 30s, 5m, 12h or 7d",
  read(text) {
    const count = parseDurationMs(text) / 1000;
    return Number.isSafeInteger(count) && count > 0 ? count : null;
  },
};

/** Reads a retention period, and returns seconds. A unit is required, because "30" could be meant as days. */
export const retentionSecondsReader: ValueReader<number> = {
  expected: "a time with a unit, such as 12h or 7d",
  read: (text) => (/^[\d.]+$/.test(text) ? null : ttlSecondsReader.read(text)),
};

/** The value of --at, --to and --since. */
export const revisionOrTimeReader: ValueReader<RevisionOrTime> = {
  expected: REVISION_OR_TIME_SYNTAX,
  read(text) {
    try {
      return parseRevisionOrTime(text, Date.now(), parseTzVariable(process.env["TZ"]));
    } catch (error) {
      throw error instanceof RaftKvError ? new UsageError(error.message) : error;
    }
  },
};

/** Reads a time like `revisionOrTimeReader`, but refuses a revision. */
export const pastTimeReader: ValueReader<Extract<RevisionOrTime, { kind: "time" }>> = {
  expected: REVISION_OR_TIME_SYNTAX.replace("a revision, or ", ""),
  read(text) {
    const point = revisionOrTimeReader.read(text);
    return point?.kind === "time" ? point : null;
  },
};

export const fractionReader: ValueReader<number> = {
  expected: "a number from 0 to 1, such as 0.9",
  read: (text) => (/^(0|1|0?\.\d+)$/.test(text) ? Number(text) : null),
};

export const nameListReader: ValueReader<readonly string[]> = {
  expected: "names, separated by commas",
  isList: true,
  read(text) {
    const names = text.split(",").map((name) => name.trim());
    return names.includes("") ? null : names;
  },
};

export const clusterNameReader: ValueReader<string> = {
  expected: "1 to 64 letters, digits and ._-",
  read: (text) => (/^[\w.-]{1,64}$/.test(text) ? text : null),
};

/** Reads the IP addresses and host names for a certificate. */
export const hostListReader: ValueReader<readonly string[]> = {
  expected: "IP addresses and host names, such as 10.0.0.1,db.example.com",
  isList: true,
  read(text) {
    const hosts = text.split(",").map((host) => host.trim());
    const isValid = hosts.every((host) => isIP(host) !== 0 || /^(\*\.)?[A-Za-z][A-Za-z0-9.-]*$/.test(host));
    return isValid ? hosts : null;
  },
};

/**
 * Parses the name of a client certificate. The certificate is written to a directory of that name, so "ca" and
 * "server", the directories of the other certificates, are refused.
 */
export const clientCertificateNameReader: ValueReader<string> = {
  expected: "1 to 64 letters, digits and ._@-, but not ca or server",
  read(text) {
    // The usual error would repeat the text.
    if (text.includes(":")) throw new UsageError("NAME has a colon: give only the name, without a password");
    return /^(?!(ca|server)$)\w[\w.@-]{0,63}$/.test(text) ? text : null;
  },
};

/** Wraps `parse` in a reader that also accepts "http://host:port" or "https://host:port" in place of "host:port". */
function addressReader<T>(expected: string, parse: (text: string) => T | null): AddressReader<T> {
  const url = /(?<=^|[,=])\s*https?:\/\/([^,/]+)\/?(?=,|$)/gi;
  return { expected, isAddress: true, read: (text) => parse(text.replaceAll(url, "$1")) };
}

function addressesReader<T>(expected: string, parse: (text: string) => T | null): AddressReader<T> {
  return { ...addressReader(expected, parse), isList: true };
}

/** An address to connect to: "host:port". */
export const dialAddressReader = addressReader(ADDRESS_SYNTAX_HINT, parseAddress);

/** Repeated values are not joined, because those of a wrapper and of its user may name two clusters. */
export const dialAddressesReader = addressReader(
  `${ADDRESS_SYNTAX_HINT}, or a URL, or a list of these`,
  parseAddresses,
);

export const hostNamesReader: ValueReader<readonly string[]> = {
  expected: "host names with commas, without a scheme, port or path, such as kv.example.com",
  isList: true,
  read: (text) => (/^[\w.-]+(?:,[\w.-]+)*$/.test(text) ? text.split(",") : null),
};

export const listenAddressReader = addressReader(
  "host:port, such as 10.0.0.1:9001 or 0.0.0.0:9001",
  parseHostAndPort,
);

export const addressListReader = addressesReader(
  "addresses of servers, such as 10.0.0.1:9001,10.0.0.2:9001",
  parseAddresses,
);

export const peerListReader = addressesReader(PEERS_SYNTAX_HINT, parsePeers);

export const memberListReader = addressesReader(
  `${PEERS_SYNTAX_HINT}, or ids alone, such as 0,1,2`,
  parsePeersOrBareIds,
);

/** Servers of a running cluster, with or without their ids. */
export const seedAddressListReader = addressesReader<readonly SeedServer[]>(
  `${addressListReader.expected} or 0=10.0.0.1:9001,1=10.0.0.2:9001`,
  (text) => {
    if (text.includes("=")) return parsePeers(text);
    return parseAddresses(text)?.map((address) => ({ id: null, address })) ?? null;
  },
);
