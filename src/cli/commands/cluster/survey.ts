/** Asks every address given to `raftkv check` which cluster it serves, because clients may use any of them. */
import { askAll, successfulAnswers } from "../../../base/ask-all.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { certificateWarnings } from "../../../health/vital-warnings.ts";
import { problem, type Problem, type ClusterFoundAtAddress } from "../../../health/problems.ts";
import type { Dialer } from "../../../net/dialer.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import { clusterStatus } from "./status.ts";

/**
 * The timeout for each address after the first. It is short, so that an unresponsive address does not use up the
 * command's timeout.
 */
const ADDITIONAL_ENDPOINT_TIMEOUT_MS = 3000;

interface ConnectionSettings {
  /** The addresses to ask. The first is known to respond. */
  readonly addresses: readonly string[];
  readonly timeout: number;
  readonly dialer: Dialer;
  readonly tlsFiles: TlsFiles | null;
}

export interface EndpointSurvey {
  /** The status of the cluster with the most reachable members. `arrivedMs` is the time at which the status was received. */
  readonly mainCluster: ClusterFoundAtAddress & { readonly arrivedMs: number };
  /** The statuses from addresses that serve a different cluster than `mainCluster`. */
  readonly otherClusters: readonly ClusterFoundAtAddress[];
  /** The addresses at which a frontend has answered, and not a member. */
  readonly frontends: readonly string[];
  readonly frontendProblems: readonly Problem[];
  readonly notes: readonly string[];
}

/** Asks each address for its cluster's status. Rejects with the RaftKvError of the first address if none serves a cluster. */
export async function surveyEndpoints({
  addresses,
  timeout,
  dialer,
  tlsFiles,
}: ConnectionSettings): Promise<EndpointSurvey> {
  const outcomes = await askAll(addresses, async (address) => {
    const timeoutMs =
      address === addresses[0] ? timeout : Math.min(timeout / 2, ADDITIONAL_ENDPOINT_TIMEOUT_MS);
    using frontend = new FrontendClient(address, timeoutMs, dialer);
    const status = await clusterStatus(frontend, address, tlsFiles);
    const problems = certificateWarnings(status).map(([kind, text]) =>
      problem(kind, null, `The frontend at ${address} ${text}`),
    );
    const { clusterId, members, memberId } = status;
    return {
      address,
      clusterId,
      members,
      isFrontend: memberId === undefined,
      problems,
      arrivedMs: Date.now(),
    };
  });
  const answers = successfulAnswers(outcomes);
  const [main] = answers.toSorted(
    (a, b) => reachableCount(b) - reachableCount(a) || b.members.length - a.members.length,
  );
  if (main === undefined) throw outcomes[0]?.answer;
  return {
    // Report on the cluster of `main`, the answer with the most reachable members. But use the first answer from that
    // cluster, not `main` itself. The first answer may show a partition that `main` would hide.
    mainCluster: answers.find(({ clusterId }) => clusterId === main.clusterId) ?? main,
    otherClusters: answers.filter(({ clusterId }) => clusterId !== main.clusterId),
    frontends: answers.filter(({ isFrontend }) => isFrontend).map(({ address }) => address),
    frontendProblems: answers.flatMap(({ problems }) => problems),
    notes: outcomes
      .filter(({ answer }) => answer instanceof RaftKvError)
      .map(({ member }) => `${member} reports no cluster, so it is not checked.`),
  };
}

function reachableCount({ members }: ClusterFoundAtAddress): number {
  return members.filter(({ reachable }) => reachable).length;
}
