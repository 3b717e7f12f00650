/** Reads the system's resolver configuration: hosts, resolv.conf and nsswitch.conf in /etc. */
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { hostname } from "node:os";

export interface ResolverConfig {
  /** The entries of /etc/hosts, with names in lower case. */
  readonly hosts: readonly { readonly address: string; readonly names: readonly string[] }[];
  /** The name servers from resolv.conf. Never empty. */
  readonly servers: readonly string[];
  readonly searchDomains: readonly string[];
  /** A name with fewer than `ndots` dots is tried in the search domains first. */
  readonly ndots: number;
  /** Whether the system also resolves names by other means than the hosts file and plain DNS, such as mDNS or LDAP. */
  readonly usesMoreThanHostsFileAndDns: boolean;
}

export function readResolverConfig(
  directory: string = "/etc",
  environment: NodeJS.Dict<string> = process.env,
): ResolverConfig {
  const resolvConf = readTokenizedLines(`${directory}/resolv.conf`);
  const valuesOf = (...keywords: readonly string[]): string[][] =>
    resolvConf.filter(([keyword = ""]) => keywords.includes(keyword)).map((line) => line.slice(1));
  const servers = valuesOf("nameserver").flatMap(([address = ""]) => (isIP(address) === 0 ? [] : [address]));
  const options = [...valuesOf("options").flat(), ...splitOnWhitespace(environment["RES_OPTIONS"] ?? "")];
  const ndots = options.findLast((option) => /^ndots:\d+$/.test(option))?.slice("ndots:".length);
  const givenDomains = environment["LOCALDOMAIN"];
  const domains =
    givenDomains === undefined ? valuesOf("search", "domain").at(-1) : splitOnWhitespace(givenDomains);
  const [, ...sources] =
    readTokenizedLines(`${directory}/nsswitch.conf`).find(([name]) => name === "hosts:") ?? [];
  return {
    hosts: readTokenizedLines(`${directory}/hosts`)
      .map(([address = "", ...names]) => ({ address, names: names.map(normalizeHostName) }))
      .filter(({ address }) => isIP(address) !== 0),
    servers: servers.length > 0 ? servers : ["127.0.0.1"],
    searchDomains: (domains ?? [hostname().replace(/^[^.]*\.?/, "")]).map(normalizeHostName).filter(Boolean),
    ndots: Number(ndots ?? 1),
    usesMoreThanHostsFileAndDns:
      options.includes("use-vc") || sources.some((each) => !/^(?:files$|dns$|\[)/.test(each)),
  };
}

/** Returns the names to ask a name server for, in order. */
export function applySearchDomains(
  name: string,
  { searchDomains, ndots }: ResolverConfig,
): readonly string[] {
  if (name.endsWith(".")) return [name];
  const inDomains = searchDomains.map((domain) => `${name}.${domain}.`);
  return name.split(".").length > ndots ? [`${name}.`, ...inDomains] : [...inDomains, `${name}.`];
}

/** Returns a name in lower case, without a final dot. */
export function normalizeHostName(name: string): string {
  return name.toLowerCase().replace(/\.$/, "");
}

/**
 * Reads a file, and splits each line into words. An asynchronous read would need an I/O thread, and all of those may be
 * stuck on a slow data disk. So this read is synchronous.
 */
function readTokenizedLines(path: string): readonly string[][] {
  try {
    return readFileSync(path, "utf8")
      .split("\n")
      .map((line) => splitOnWhitespace(line.replace(/[#;].*/, "")));
  } catch {
    // Treat an unreadable file as empty, as libc does.
    return [];
  }
}

function splitOnWhitespace(text: string): string[] {
  return text.match(/\S+/g) ?? [];
}
