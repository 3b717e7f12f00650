/** Values of options and arguments, beside those in config/value-reader.ts. */
import { isIP } from "node:net";
import type { Seed } from "../../frontend/seed-search.ts";
import {
  ADDRESS_EXPECTED,
  parseAddress,
  parseAddresses,
  parseHostAndPort,
  parseMembers,
  parsePeers,
  PEERS_EXPECTED,
  type HostAndPort,
  type PeerAddress,
} from "../../base/config/peers.ts";
import type { ValueReader } from "../../base/config/value-reader.ts";

const MAX_SECONDS = 3600;

export const freeText: ValueReader<string> = { expected: "text", read: (text) => text };

/** A key or a value. Bytes that are not UTF-8 reach the program as U+FFFD: storing that would alter them. */
export const utf8Text: ValueReader<string> = {
  expected: "UTF-8 text",
  read: (text) => (text.includes("\uFFFD") ? null : text),
};

/** The name of a user or a role. */
export const authName: ValueReader<string> = {
  expected: "a name",
  read: (text) => utf8Text.read(text) || null,
};

export const filePath: ValueReader<string> = {
  expected: "a path",
  read: (text) => text.replace(/(?<=.)\/+$/, "") || null,
};

/** Refuses "-", which asks for stdout. */
export const directoryPath: ValueReader<string> = {
  expected: "the path of a directory",
  read: (text) => (text === "-" ? null : filePath.read(text)),
};

/** Seconds on the command line, such as "2.5", and milliseconds in the program. */
export const seconds: ValueReader<number> = {
  expected: `a number of seconds up to ${MAX_SECONDS}`,
  read(text) {
    const number = /^\d{1,4}(\.\d{1,3})?$/.test(text) ? Number(text) : Infinity;
    return number <= MAX_SECONDS ? Math.round(number * 1000) : null;
  },
};

const UNIT_SECONDS = { s: 1, m: 60, h: 3600 } as const;

/** A time such as "30s", and whole seconds in the program. */
export const duration: ValueReader<number> = {
  expected: "a time such as 30s, 5m or 12h",
  read(text) {
    const [, digits, unit] = /^(\d{1,9})([smh])$/.exec(text) ?? [];
    return digits === undefined || Number(digits) === 0
      ? null
      : Number(digits) * UNIT_SECONDS[unit as "s" | "m" | "h"];
  },
};

export const share: ValueReader<number> = {
  expected: "a number from 0 to 1, such as 0.9",
  read: (text) => (/^(0|1|0?\.\d+)$/.test(text) ? Number(text) : null),
};

export const clusterName: ValueReader<string> = {
  expected: "1 to 64 letters, digits and ._-",
  read: (text) => (/^[\w.-]{1,64}$/.test(text) ? text : null),
};

/** Hosts as they are in certificates. */
export const hostList: ValueReader<readonly string[]> = {
  expected: "IP addresses and host names, such as 10.0.0.1,db.example.com",
  read(text) {
    const hosts = text.split(",").map((host) => host.trim());
    const isValid = hosts.every((host) => isIP(host) !== 0 || /^(\*\.)?[A-Za-z][A-Za-z0-9.-]*$/.test(host));
    return isValid ? hosts : null;
  },
};

/** The directories "ca" and "server" have other certificates. */
export const clientName: ValueReader<string> = {
  expected: "1 to 64 letters, digits and ._@-, but not ca or server",
  read: (text) => (/^(?!(ca|server)$)\w[\w.@-]{0,63}$/.test(text) ? text : null),
};

/** An address to connect to: "host:port". */
export const reachableAddress: ValueReader<string> = { expected: ADDRESS_EXPECTED, read: parseAddress };

export const listenAddress: ValueReader<HostAndPort> = {
  expected: "host:port, such as 10.0.0.1:9001 or 0.0.0.0:9001",
  read: parseHostAndPort,
};

export const addressList: ValueReader<readonly string[]> = {
  expected: "addresses of servers, such as 10.0.0.1:9001,10.0.0.2:9001",
  read: parseAddresses,
};

export const peerList: ValueReader<readonly PeerAddress[]> = { expected: PEERS_EXPECTED, read: parsePeers };

export const members: ValueReader<readonly PeerAddress[]> = {
  expected: `${PEERS_EXPECTED}, or ids alone, such as 0,1,2`,
  read: parseMembers,
};

/** Servers of a running cluster, with or without their ids. */
export const serverList: ValueReader<readonly Seed[]> = {
  expected: `${addressList.expected} or 0=10.0.0.1:9001,1=10.0.0.2:9001`,
  read(text) {
    if (text.includes("=")) return parsePeers(text);
    return parseAddresses(text)?.map((address) => ({ id: null, address })) ?? null;
  },
};
