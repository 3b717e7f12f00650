/**
 * Resolves names as the system does, but without `getaddrinfo`. On Linux, `getaddrinfo` waits 5 s for a dead name
 * server, and blocks one of the few threads that also sync the Raft log. Bun's c-ares lookup is no alternative: it
 * calls `getaddrinfo` for ".local" names, which Kubernetes uses.
 */
import { lookup, Resolver as DnsClient } from "node:dns/promises";
import { isIP } from "node:net";
import { isSocketPath } from "../grpc/tcp-socket.ts";
import {
  normalizeHostName,
  readResolverConfig,
  applySearchDomains,
  type ResolverConfig,
} from "./name-files.ts";
import type { IpsOrErrorMessage, NameLookupBackend } from "./resolver.ts";

const LOOKUP_TIMEOUT_MS = 10_000;
/** The next name server is asked after this time, while the earlier ones may still answer. */
const DELAY_BEFORE_NEXT_DNS_SERVER_MS = 150;
/** The delay after querying the last name server before starting over with the first. */
const QUERY_RETRY_DELAY_MS = 1000;
/** How long to wait for AAAA records once A records have arrived. Some servers and firewalls drop all AAAA queries. */
const AAAA_WAIT_MS = 50;

const NO_SUCH_NAME_MESSAGE = "the name does not exist";
const NO_RECORD_CODES: ReadonlySet<unknown> = new Set(["ENOTFOUND", "ENODATA", "EBADNAME"]);

export class SystemNameResolver implements NameLookupBackend {
  readonly #readConfig: () => ResolverConfig;

  constructor(readFiles: () => ResolverConfig = readResolverConfig) {
    this.#readConfig = readFiles;
  }

  /** Returns whether `host` needs no lookup. "localhost" always means 127.0.0.1 (`localhostToIpv4`). */
  needsNoLookup(host: string): boolean {
    return host === "localhost" || isIP(host) !== 0 || isSocketPath(host);
  }

  async lookUp(name: string): Promise<IpsOrErrorMessage> {
    if (process.platform === "darwin") return lookUpOnMacOs(name);
    const files = this.#readConfig();
    const listed = files.hosts.filter(({ names }) => names.includes(normalizeHostName(name)));
    if (listed.length > 0) return listed.map(({ address }) => address);
    // The URL parser expands short forms of an IP address, such as "127.1".
    const normalised = URL.parse(`http://${name}`)?.hostname ?? name;
    if (isIP(normalised) !== 0) return [normalised];
    if (/(?:^|\.)localhost$/.test(normalizeHostName(name))) return ["127.0.0.1"];
    const result = await queryNameServers(files, (client) =>
      queryUntilFound(applySearchDomains(name, files), (each) => addressesOf(client, each)),
    );
    return typeof result === "string" && files.usesMoreThanHostsFileAndDns
      ? ((await lookUpWithGetent(name)) ?? result)
      : result;
  }

  /**
   * Resolves to the "host:port" of each SRV record, or to an error message. The list is empty if the name does not
   * exist. Never rejects.
   */
  async lookUpSrvTargets(service: string): Promise<readonly string[] | string> {
    const files = this.#readConfig();
    const result = await queryNameServers(files, (client) =>
      queryUntilFound(applySearchDomains(service, files), (each) => srvTargetsOf(client, each)),
    );
    return result === NO_SUCH_NAME_MESSAGE ? [] : result;
  }

  /** Resolves to the names of an IP address. Never rejects. */
  async reverseLookUp(address: string): Promise<readonly string[]> {
    const files = this.#readConfig();
    const listed = files.hosts.filter((line) => line.address === address).flatMap(({ names }) => names);
    if (listed.length > 0) return listed;
    const result = await queryNameServers(files, (client) => client.reverse(address).catch(emptyIfNoRecords));
    return typeof result === "string" ? [] : result;
  }
}

/**
 * Queries the name servers with staggered starts, and resolves to the first answer with records.
 *
 * If a server answers "no such name", a server listed before it may still know the name. The earlier servers therefore
 * get another LOOKUP_TIMEOUT_MS / 2 to answer, unless they have all failed already.
 */
async function queryNameServers(
  { servers }: ResolverConfig,
  ask: (client: DnsClient) => Promise<readonly string[]>,
): Promise<IpsOrErrorMessage> {
  using cleanUp = new DisposableStack();
  const { promise, resolve } = Promise.withResolvers<IpsOrErrorMessage>();
  const after = (ms: number, action: () => void): void => {
    if (!cleanUp.disposed) cleanUp.adopt(setTimeout(action, ms), clearTimeout);
  };
  const errors = new Map<string, string>();
  const askServer = async (server: string, at: number): Promise<void> => {
    try {
      const client = new DnsClient({ timeout: LOOKUP_TIMEOUT_MS, tries: 2 });
      cleanUp.defer(() => client.cancel());
      client.setServers([server]);
      const records = await ask(client);
      if (records.length > 0) return resolve(records);
      // Before accepting "no such name", wait for the name servers that are listed before this one. This server may be
      // a public one that does not know private names.
      const isFinal = servers.slice(0, at).every((earlier) => errors.has(earlier));
      after(isFinal ? 0 : LOOKUP_TIMEOUT_MS / 2, () => resolve(NO_SUCH_NAME_MESSAGE));
    } catch (error) {
      errors.set(server, `${Object(error).code} from the name server ${server}`);
      if (servers.every((each) => errors.has(each))) resolve([...errors.values()].join(", "));
    }
  };
  const askInTurn = (at: number): void => {
    void askServer(servers[at] ?? "", at);
    const next = (at + 1) % servers.length;
    after(next === 0 ? QUERY_RETRY_DELAY_MS : DELAY_BEFORE_NEXT_DNS_SERVER_MS, () => askInTurn(next));
  };
  askInTurn(0);
  after(LOOKUP_TIMEOUT_MS, () => resolve(`no answer from the name server ${servers.join(" or ")}`));
  return await promise;
}

/**
 * Queries `names` in order, and resolves to the first records found. Like libc, it continues with the next name after
 * SERVFAIL or REFUSED.
 */
async function queryUntilFound(
  names: readonly string[],
  ask: (name: string) => Promise<readonly string[]>,
): Promise<readonly string[]> {
  let failure: unknown = null;
  for (const name of names) {
    try {
      const records = await ask(name);
      if (records.length > 0) return records;
    } catch (error) {
      if (!["ESERVFAIL", "EREFUSED"].includes(Object(error).code)) throw error;
      failure = error;
    }
  }
  if (failure !== null) throw failure;
  return [];
}

async function addressesOf(client: DnsClient, name: string): Promise<readonly string[]> {
  const askingV4 = client.resolve4(name).catch(emptyIfNoRecords);
  const askingV6 = client.resolve6(name).catch(() => []);
  const v4 = await askingV4;
  const late = Bun.sleep(v4.length > 0 ? AAAA_WAIT_MS : QUERY_RETRY_DELAY_MS).then(() => []);
  return [...v4, ...(await Promise.race([askingV6, late]))];
}

function srvTargetsOf(client: DnsClient, service: string): Promise<readonly string[]> {
  return client
    .resolveSrv(service)
    .then(
      (records) => records.map(({ name, port }) => `${normalizeHostName(name)}:${port}`),
      emptyIfNoRecords,
    );
}

function emptyIfNoRecords(error: unknown): readonly string[] {
  if (NO_RECORD_CODES.has(Object(error).code)) return [];
  throw error;
}

/**
 * Resolves a name with the `getent` command, so that libc's blocking lookup runs in another process. Null if it finds
 * nothing.
 */
async function lookUpWithGetent(name: string): Promise<readonly string[] | null> {
  try {
    const { stdout } = Bun.spawn(["getent", "ahosts", "--", name], {
      stderr: "ignore",
      timeout: LOOKUP_TIMEOUT_MS,
    });
    const addresses = (await stdout.text()).match(/^\S+/gm);
    return addresses && [...new Set(addresses)];
  } catch {
    // getent is not installed.
    return null;
  }
}

/**
 * Resolves a name with the system resolver. On macOS, that call blocks no thread. The name servers cannot be queried
 * directly, because macOS does not list them in /etc.
 */
function lookUpOnMacOs(name: string): Promise<IpsOrErrorMessage> {
  return lookup(name, { all: true }).then(
    (found) => found.map(({ address }) => address),
    (error: unknown) =>
      NO_RECORD_CODES.has(Object(error).code) ? NO_SUCH_NAME_MESSAGE : String(Object(error).code),
  );
}
