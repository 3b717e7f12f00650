/**
 * Addresses as people write them: "10.0.0.1:9001", or with server ids "0=10.0.0.1:9001,1=[fd00::2]:9001".
 * A host is an IPv4 address, an IPv6 address in brackets, or a name. The port is required.
 */
import { isIPv4, isIPv6 } from "node:net";
import { isLoopback } from "../loopback.ts";
import { portReader, serverIdReader, serverIdsReader } from "./value-reader.ts";

export interface PeerAddress {
  readonly id: number;
  /** The peer's address as "host:port". */
  readonly address: string;
}

export interface HostAndPort {
  /** A host name or an IP address. IPv6 addresses have no brackets. */
  readonly host: string;
  readonly port: number;
}

/** Describes what `parsePeers` accepts. Error messages insert this text after "expected" or "must be". */
export const PEERS_SYNTAX_HINT =
  "distinct servers with distinct addresses, such as 0=10.0.0.1:9001,1=10.0.0.2:9001 (IPv6 in brackets)";

/** Describes what `parseAddress` accepts. */
export const ADDRESS_SYNTAX_HINT = "a reachable host:port, such as 10.0.0.1:9001 or [fd00::1]:9001";

const HOST_AND_PORT = /^(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9._-]+)):(\d{1,5})$/;

/** Wildcard hosts, which are valid for listening but not for dialing. */
const WILDCARD_HOSTS: ReadonlySet<string> = new Set(["0.0.0.0", "::"]);

const LOOPBACK_HOSTS = ["127.0.0.1", "::1"];

/**
 * Parses a list such as "0=host:port,1=host:port", and sorts it by id. Returns null if an item is invalid, or an id or
 * address repeats.
 */
export function parsePeers(text: string): readonly PeerAddress[] | null {
  const peers = text.split(",").map(parsePeer);
  const known = peers.filter((peer) => peer !== null);
  const ids = new Set(known.map(({ id }) => id));
  const addresses = new Set(known.map(({ address }) => address));
  if (ids.size < peers.length || addresses.size < peers.length) return null;
  return known.toSorted((a, b) => a.id - b.id);
}

/**
 * Parses like `parsePeers`, but also accepts ids alone, such as "0,1,2". Each address is then "", which selects the
 * address from config.ini.
 */
export function parsePeersOrBareIds(text: string): readonly PeerAddress[] | null {
  if (text.includes("=")) return parsePeers(text);
  const ids = serverIdsReader.read(text)?.toSorted((a, b) => a - b);
  return ids?.map((id) => ({ id, address: "" })) ?? null;
}

/** Formats peers as "id=host:port,id=host:port". The inverse of `parsePeers`. */
export function formatPeers(peers: readonly PeerAddress[]): string {
  return peers.map(({ id, address }) => `${id}=${address}`).join(",");
}

/** Parses "host:port,host:port". Returns null if an address is invalid or appears twice. */
export function parseAddresses(text: string): readonly string[] | null {
  const parts = text.split(",").map(parseAddress);
  const addresses = new Set(parts.filter((address) => address !== null));
  return addresses.size === parts.length ? [...addresses] : null;
}

/** Returns "host:port" in canonical form. Returns null if the text is malformed, or has a wildcard host such as 0.0.0.0. */
export function parseAddress(text: string): string | null {
  const parsed = parseHostAndPort(text);
  return parsed === null || WILDCARD_HOSTS.has(parsed.host) ? null : formatAddress(parsed);
}

/** Parses an address to connect to or to listen on; null when the text is not "host:port". */
export function parseHostAndPort(text: string): HostAndPort | null {
  const [, bracketed, plain = "", digits = ""] = HOST_AND_PORT.exec(text.trim()) ?? [];
  const number = portReader.read(digits);
  if (number === null) return null;
  if (bracketed !== undefined) {
    return isIPv6(bracketed) ? { host: bracketed.toLowerCase(), port: number } : null;
  }
  const looksLikeIp = /^[\d.]+$/.test(plain);
  return looksLikeIp && !isIPv4(plain) ? null : { host: plain.toLowerCase(), port: number };
}

/** A URL as etcd accepts it: "http://host:port", "https://host:port", or that of a Unix socket. */
export interface ServerUrl extends HostAndPort {
  readonly isTls: boolean;
  /** The path in a "unix://PATH" or "unixs://PATH" URL. For such URLs, `host` is "localhost" and `port` is 0. */
  readonly socketPath?: string;
}

/**
 * Parses an HTTP or Unix socket URL, or returns null if it is invalid. Port 0 is allowed, and means that a listener
 * picks any free port.
 */
export function parseUrl(text: string): ServerUrl | null {
  // A socket path has at most 107 bytes, including the "./" that `ensureSlashInSocketPath` may add. Its characters are
  // restricted because it is sent in headers and comma-separated lists.
  const [, secure, socketPath] = /^unix(s?):\/\/((?:(?![%,])[!-~]){1,105})$/.exec(text) ?? [];
  if (socketPath !== undefined) return { host: "localhost", port: 0, isTls: secure !== "", socketPath };
  // A host name has at most 253 characters.
  const [, scheme, host, digits] = /^(https?):\/\/(\S{1,253}):(\d+)$/.exec(text) ?? [];
  const address = parseHostAndPort(`${host}:${digits === "0" ? 1 : digits}`);
  return address === null ? null : { host: address.host, port: Number(digits), isTls: scheme === "https" };
}

export function formatUrl(url: ServerUrl): string {
  if (url.socketPath !== undefined) return `${url.isTls ? "unixs" : "unix"}://${url.socketPath}`;
  return `${url.isTls ? "https" : "http"}://${formatAddress(url)}`;
}

/** Formats an address in gRPC's notation, such as "127.0.0.1:9001" or "[::1]:9001". A Unix socket is formatted as "PATH:0". */
export function formatAddress(address: HostAndPort & Pick<ServerUrl, "socketPath">): string {
  if (address.socketPath !== undefined) return `${ensureSlashInSocketPath(address.socketPath)}:0`;
  const host = isIPv6(address.host) ? `[${address.host}]` : address.host;
  return `${host}:${address.port}`;
}

/**
 * Returns the socket path in a form that contains a slash, so that it is not mistaken for a host name. A relative path
 * stays relative, because socket paths are limited to about 100 bytes.
 */
export function ensureSlashInSocketPath(path: string): string {
  return path.includes("/") ? path : `./${path}`;
}

/** `address` must be in the format that `formatAddress` returns. */
export function urlOfAddress(address: string, isTls: boolean): string {
  const scheme = `${address.includes("/") ? "unix" : "http"}${isTls ? "s" : ""}`;
  return `${scheme}://${address.replace(/^(?:\.\/([^/]*)|(.*\/.*)):0$/, "$1$2")}`;
}

/** Returns whether only processes on this machine can connect to an address. */
export function isLocalAddress(address: string): boolean {
  return address.includes("/") || isLoopback(parseHostAndPort(address)?.host ?? "");
}

/**
 * Returns the hosts to listen on: `baseAddress`, plus the loopback addresses for local clients. Binding the first host
 * must succeed. The others are skipped if the machine lacks them.
 */
export function listenHosts(baseAddress: string): readonly string[] {
  switch (baseAddress) {
    case "localhost":
      return LOOPBACK_HOSTS;
    // "::" already covers "::1", and binding both to one port would fail.
    case "::":
      return ["::"];
    case "0.0.0.0":
      return ["0.0.0.0", "::1"];
    default:
      return [...new Set([baseAddress, ...LOOPBACK_HOSTS])];
  }
}

function parsePeer(text: string): PeerAddress | null {
  const equals = text.indexOf("=");
  const id = serverIdReader.read(text.slice(0, Math.max(equals, 0)).trim());
  const address = parseAddress(text.slice(equals + 1));
  return id === null || address === null ? null : { id, address };
}
