/**
 * Blocks cross-site requests. Any website that is open in a user's browser can reach localhost in two ways:
 *
 *   directly           The header Origin names the website. Browsers send it with every POST.
 *   by DNS rebinding   The website points its own name at this machine, so the header Host has that name. TLS prevents this.
 */
import { isLoopback } from "../../base/loopback.ts";
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";

/** The values of --cors, --host-whitelist and --http-hosts. In each list, "*" matches everything. */
export interface SiteAllowlist {
  /** The origins that may send cross-site requests, such as "https://example.com". */
  readonly origins: readonly string[];
  /** The allowed values of the Host header in requests without TLS. An empty list imposes no such restriction. */
  readonly hosts: readonly string[];
  /** Further host names of this process, which restrict nothing. Absent with etcd's flags, which lack --http-hosts. */
  readonly ownHosts?: readonly string[];
}

export const EMPTY_SITE_ALLOWLIST: SiteAllowlist = { origins: [], hosts: [] };

type Request = Pick<HttpRequest, "header">;

/** Host names that DNS rebinding cannot redirect: localhost and IP addresses. */
const LOCALHOST_OR_IP_PATTERN = /^(?:localhost|[\d.]*|\[[\da-f:.]+\])$/;

/**
 * Returns an error message if the request may come from a foreign website, and otherwise null. `hosts` are the hosts on
 * which this port listens.
 */
export function crossSiteRefusal(
  { header }: Request,
  hosts: readonly string[],
  isEncrypted = false,
  sites = EMPTY_SITE_ALLOWLIST,
): string | null {
  const [origin, host] = [header("origin"), header("host") ?? ""];
  // A TLS port accepts only https origins. An attacker on the network could forge a plain http page, and the browser
  // would send that page's requests with the user's client certificate.
  // The same holds for a proxy that ends TLS. Its header needs no trust, because it only refuses more.
  const scheme = isEncrypted || header("x-forwarded-proto") === "https" ? /^https:\/\// : /^https?:\/\//;
  if (origin !== null && matchesAllowlist(origin, sites.origins)) return null;
  if (origin !== null && origin.replace(scheme, "") !== host)
    return "this website may not call RaftKV: the headers Origin and Host differ. A proxy must pass on the browser's Host";
  const name = hostWithoutPort(host);
  if (
    isEncrypted ||
    LOCALHOST_OR_IP_PATTERN.test(name) ||
    hosts.includes(name) ||
    matchesAllowlist(name, [...sites.hosts, ...(sites.ownHosts ?? [])])
  )
    return null;
  // Programs such as Prometheus send no Origin header, and use DNS names that this process does not know. So a
  // non-loopback port accepts any host name if the request has no Origin.
  if (origin === null && !hosts.every(isLoopback)) return null;
  const flag = sites.ownHosts === undefined ? "--host-whitelist" : "--http-hosts";
  return `this host name may belong to another website: use localhost, an IP address or TLS, or start this process with ${flag} NAME`;
}

/** Returns whether --host-whitelist is set and a plaintext request's Host header is not on it. */
export function violatesHostWhitelist(
  { header }: Request,
  { hosts }: SiteAllowlist,
  isEncrypted = false,
): boolean {
  return hosts.length > 0 && !isEncrypted && !matchesAllowlist(hostWithoutPort(header("host") ?? ""), hosts);
}

/** Returns the CORS response headers, or none if the request's origin is not allowed. */
export function corsHeaders(
  { header }: Request,
  { origins }: SiteAllowlist,
): readonly (readonly [string, string])[] {
  const origin = origins.includes("*") ? "*" : header("origin");
  if (origin === null || !matchesAllowlist(origin, origins)) return [];
  return [
    ["access-control-allow-methods", "POST, GET, OPTIONS, PUT, DELETE"],
    ["access-control-allow-origin", origin],
    ["access-control-allow-headers", "accept, content-type, authorization"],
    ["vary", "origin"],
  ];
}

function hostWithoutPort(host: string): string {
  return host.replace(/:\d+$/, "").toLowerCase();
}

/** Returns whether the list has the name or "*", ignoring case. IPv6 addresses are listed without brackets. */
function matchesAllowlist(name: string, list: readonly string[]): boolean {
  const forms = new Set(["*", name.toLowerCase(), name.replace(/^\[(.*)\]$/, "$1")]);
  return list.some((each) => forms.has(each.toLowerCase()));
}
