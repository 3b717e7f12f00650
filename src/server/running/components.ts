/** Creates the parts of a member that exist before its files are open, such as its logger and its metrics. */
import { resolve } from "node:path";
import { clusterSecretPath } from "../../auth/cluster-secret.ts";
import { Authenticator } from "../../auth/identity.ts";
import { RepairTracker } from "../../engine/node/repair/repairs.ts";
import { ServerMetrics } from "../../api/metrics/server-metrics.ts";
import { FsyncMonitor } from "../../api/metrics/sync-watch.ts";
import { CertificateExpiryMonitor } from "../../net/certificate-watch.ts";
import { MemberAddressBook } from "../../net/member-addresses.ts";
import type { ListeningPorts } from "../open-ports.ts";
import type { ServerOptions, MemberComponents } from "../options.ts";
import { ClientActionAuditor } from "../../api/journal/audit.ts";
import { Journal } from "../../api/journal/journal.ts";
import { journalledLogger } from "../../api/journal/logged-events.ts";
import { IncidentTracker } from "../recording/incidents.ts";
import { ExpectedPeers } from "../access/expected-peers.ts";
import { ClientRefusals } from "../access/client-refusals.ts";
import type { CallingClusterTracker } from "../lifecycle/facts/callers.ts";

export function createMemberComponents(
  options: ServerOptions,
  openPorts: ListeningPorts,
  callers: CallingClusterTracker,
): MemberComponents {
  const { config, id, stateDirectory, peerListenOptions, system } = options;
  const { clock } = system;
  const processId = system.randomId();
  const plainLog = system.createLogger("server", String(id));
  const journal = new Journal({
    memberId: id,
    processId,
    clock,
    nowEpochMs: system.nowEpochMs,
    log: plainLog,
  });
  const log = journalledLogger(plainLog, journal);
  const secretPath = resolve(options.clusterSecretPath ?? clusterSecretPath(stateDirectory));
  const { intent } = options;
  const isSecretNamed = options.clusterSecretPath !== null && intent.kind === "manual";
  const addresses = new MemberAddressBook(config, options.peerAddressOverrides);
  const expectedPeers = new ExpectedPeers(options, addresses);
  const secret = system.secretFileOperations.open(
    secretPath,
    isSecretNamed ? intent.ownAddresses : undefined,
  );
  // A proof is valid for one address. Both sides use the one in the member list, whichever way the call takes.
  const authenticator = new Authenticator(
    { ...options, clusterSecretPath: secretPath },
    {
      isGiven: secret.isGiven === true,
      proofFor: (address) => secret.proofFor(expectedPeers.addressBehind(address)),
      verifyProof: (proof, ip, port) => secret.verifyProof(proof, ip, port, expectedPeers.ownAddresses),
    },
  );
  const ended = Promise.withResolvers<void>();
  return {
    processId,
    callingClusterTracker: callers,
    ended,
    listeningPorts: openPorts,
    clientRefusals: new ClientRefusals(),
    journal,
    incidents: new IncidentTracker(journal, system),
    audit: new ClientActionAuditor(journal, clock),
    system,
    authenticator,
    clusterSecretPath: secretPath,
    options,
    log,
    metrics: new ServerMetrics(new RepairTracker(log, clock), () => clock.nowMs()),
    fsyncMonitor: new FsyncMonitor(log, clock),
    certificateMonitor: new CertificateExpiryMonitor(
      [
        peerListenOptions,
        ...(peerListenOptions.additionalPorts ?? []),
        ...options.clientPorts,
        options.dialer,
      ],
      log,
    ),
    addresses,
    expectedPeers,
  };
}
