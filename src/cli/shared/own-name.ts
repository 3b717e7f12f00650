/**
 * Warns if a server would listen only on loopback by mistake. Debian and Ubuntu resolve a machine's own name to
 * 127.0.1.1, where other machines cannot connect.
 */
import { parseHostAndPort, type PeerAddress } from "../../base/config/peers.ts";
import { isLoopback } from "../../base/loopback.ts";
import { OS_NAME_SERVICE } from "../../net/dialing/os-network.ts";

/** The DNS timeout. It is short because the lookup only serves a warning. */
const LOOKUP_TIMEOUT_MS = 500;

async function resolveHostWithTimeout(host: string): Promise<{ readonly address: string }> {
  const addresses = await Promise.race([OS_NAME_SERVICE.lookUp(host), Bun.sleep(LOOKUP_TIMEOUT_MS)]);
  return { address: addresses?.[0] ?? "" };
}

/**
 * Resolves to a warning if the host name of server `id` resolves to loopback while some peer's name does not, and
 * otherwise to null.
 */
export async function warningIfOwnHostIsLoopback(
  id: number,
  peers: readonly PeerAddress[],
  resolve: (host: string) => Promise<{ readonly address: string }> = resolveHostWithTimeout,
): Promise<string | null> {
  const addressOf = (peer: PeerAddress): Promise<string> =>
    resolve(parseHostAndPort(peer.address)?.host ?? "localhost").then(
      ({ address }) => address,
      () => "",
    );
  const own = peers.find((peer) => peer.id === id);
  const named = parseHostAndPort(own?.address ?? "");
  if (own === undefined || named === null || isLoopback(named.host)) return null;
  const address = await addressOf(own);
  if (!isLoopback(address) || (await Promise.all(peers.map(addressOf))).every(isLoopback)) return null;
  return `${named.host} means ${address} on this machine, where other machines cannot connect: add --listen 0.0.0.0:${named.port}, or correct /etc/hosts`;
}
