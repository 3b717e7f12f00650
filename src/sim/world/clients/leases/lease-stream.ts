/** A client that renews many leases on one LeaseKeepAlive stream, as etcd's Go client does. */
import type { LeaseId } from "../../../../engine/kv/key-version.ts";
import type { TimeAndRevision } from "../../../checks/lease-times.ts";
import { check } from "../../../checks/violation.ts";
import { range } from "../../cluster.ts";
import type { DirectToServerClient } from "../direct-client.ts";
import { EtcdCall } from "../etcd-call.ts";
import { leaseKeepAliveRequest, parseLeaseTtl, type SimEtcdRequest } from "../etcd-messages.ts";
import { grantWithAutoId } from "./leaseholder.ts";

/** The TTLs differ, so that a response with the TTL of another lease shows. */
const TTLS_SECONDS = [3, 4, 5, 6] as const;
const MAX_LEASES = 6;
const MAX_ROUNDS = 4;
const MAX_PAUSE_BETWEEN_ROUNDS_US = 700_000;
const RESPONSE_WAIT_US = 1_000_000;
/** No client grants this lease. A member renews it apart from the leases that it knows. */
const MISSING_LEASE: LeaseId = 999_999_999n;

export async function runLeaseStreamWorkload(client: DirectToServerClient): Promise<void> {
  while (await client.sleep(client.cluster.random.int(1, 1_000_000))) await renewLeasesOnOneStream(client);
}

/**
 * Grants some leases, and renews them in bursts, so that renewals share a batch. Checks the order and the TTLs of the
 * responses.
 */
async function renewLeasesOnOneStream(client: DirectToServerClient): Promise<void> {
  const { cluster } = client;
  const { random, settings } = cluster;
  const { leaseChecker } = cluster.checks;
  const grants = range(random.int(2, MAX_LEASES)).map(() =>
    grantWithAutoId(client, random.pick(TTLS_SECONDS) * settings.leaseSpeed),
  );
  const [first, ...others] = (await Promise.all(grants)).filter((lease) => lease !== null);
  if (first === undefined) return;
  const unanswered: { readonly lease: LeaseId; readonly sent: TimeAndRevision }[] = [];
  const track = (lease: LeaseId): SimEtcdRequest => {
    unanswered.push({ lease, sent: leaseChecker.currentTimeAndRevision });
    return leaseKeepAliveRequest(lease);
  };
  const endpoint = client.pickEndpoint();
  const call = new EtcdCall(cluster, endpoint, track(first), {
    isUnary: false,
    onResponse: (response) => {
      const [asked, lease, seconds] = [
        unanswered.shift(),
        response.bigIntegerField(2),
        parseLeaseTtl(response),
      ];
      client.recordTraceEvent("renews", { at: endpoint.name, lease, seconds });
      check("Leases", asked?.lease === lease, () => {
        return `${endpoint.name} answers the renewal of lease ${asked?.lease} with lease ${lease}`;
      });
      if (asked !== undefined) leaseChecker.checkRenewal(lease, seconds, asked.sent);
    },
    onError: (error) => client.recordTraceEvent("cannot renew", error?.message),
  });
  for (let left = random.int(1, MAX_ROUNDS); left > 0; left -= 1) {
    if (!(await client.sleep(random.int(1, MAX_PAUSE_BETWEEN_ROUNDS_US)))) break;
    const leases = [first, ...others, ...(random.chance(0.3) ? [MISSING_LEASE] : [])];
    for (const lease of random.shuffle(leases)) call.send(track(lease).body);
  }
  await client.sleep(RESPONSE_WAIT_US);
  call.close();
}
