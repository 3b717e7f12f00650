/** Checks whether a standby's former source is running again after a takeover. The check needs no credentials for the source. */
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../net/dialer.ts";
import { probePort } from "../../../net/dialing/port-probe.ts";
import type { StandbyState } from "../../../net/wire/wire.ts";
import type { ClusterLinkOptions } from "../../../standby/rpc/link.ts";
import { storedNotesOrDefaults } from "../../../standby/notes.ts";
import { identifyServerAt } from "../../../standby/members.ts";
import { warningIfFormerSourceRuns } from "../../../standby/source.ts";

/** The addresses and the dialer for the standby cluster, which has taken over. */
type ConnectionSettings = Pick<ClusterLinkOptions, "addresses" | "dialer">;

interface FormerSourceReport {
  readonly problems: readonly string[];
  readonly notes: readonly string[];
}

/**
 * Probes the addresses of the standby's former source, and reports a problem if the source is running again. The source
 * is recognised by its cluster id, because another cluster may have reused its addresses.
 */
export async function probeFormerSourceAddresses(
  state: StandbyState,
  own: ConnectionSettings,
): Promise<FormerSourceReport> {
  const { source, advertised, sourceClusterId } = storedNotesOrDefaults(state);
  const addresses = [...new Set([...source, ...advertised])];
  const ids = await Promise.all(addresses.map((address) => probeClusterId(address, own)));
  const running = warningIfFormerSourceRuns(
    state,
    addresses.filter((_, at) => ids[at] === sourceClusterId),
  );
  const unknown = addresses.filter((address, at) => ids[at] === "" && !own.addresses.includes(address));
  const note =
    `The server at ${unknown.join(", ")} does not tell its cluster, so it is not checked whether the former source runs there. ` +
    'To check that, repeat "raftkv follow takeover" with the credentials of the source.';
  return {
    problems: running === null ? [] : [`This cluster has taken over, but ${running}.`],
    notes: unknown.length === 0 ? [] : [note],
  };
}

/**
 * Resolves to the cluster id of the server at `address`. The result is null if the port is not open, and "" if the
 * server does not reveal its id. The probe sends no credentials such as a password, token or secret.
 */
async function probeClusterId(address: string, own: ConnectionSettings): Promise<string | null> {
  if ((await probePort(address)) !== "open") return null;
  const answers = await Promise.all(
    [own.dialer.withCredentials(() => []), ANONYMOUS_PLAINTEXT_DIALER].map((dialer) =>
      identifyServerAt(
        { name: "source", addresses: [address], dialer, loadAccounts: async () => [] },
        address,
        "callWithoutLoginRetry",
      ),
    ),
  );
  return answers.find((answer) => answer?.clusterId)?.clusterId ?? "";
}
