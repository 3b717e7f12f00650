/**
 * Finds callers that members of release 0.8 take for members, and that this release would refuse. A member of 0.8 reports
 * neither its flags nor its callers, so this works from what the command can see, and names what it could not check.
 */
import { X509Certificate } from "node:crypto";
import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { connect } from "node:tls";
import { askIfPeerAuthWouldSucceed } from "../../../api/peer/peer-check.ts";
import { ClusterSecret } from "../../../auth/cluster-secret.ts";
import { Authenticator } from "../../../auth/identity.ts";
import { belongsToMember, isPeerCertificate } from "../../../auth/member-certificates.ts";
import { isLocalAddress } from "../../../base/config/peers.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { serverPaths } from "../../../engine/storage/server-files.ts";
import { createLabelerShowingIds } from "../../../health/naming.ts";
import { problem, type Problem } from "../../../health/problems.ts";
import { ANONYMOUS_PLAINTEXT_DIALER, type Dialer } from "../../../net/dialer.ts";
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import { commonNameOf } from "../../../net/grpc/tls/tls-admission.ts";
import type { TlsCredentials } from "../../../net/grpc/tls/tls-credentials.ts";
import type { MemberStatus, PeerCheck } from "../../../net/wire/wire.ts";

const HANDSHAKE_TIMEOUT_MS = 3000;

const SECRET_ADVICE =
  "Give all members the same secret, or start 0.9 with --secret-optional, and remove that flag once they have it.";
const NAME_ADVICE = "start the members of 0.9 with its name in --member-names.";

interface Findings {
  readonly problems: readonly Problem[];
  readonly notes: readonly string[];
}

interface CommandCredentials {
  readonly dialer: Dialer;
  /** The value of --secret. */
  readonly secret: string;
}

const NO_FINDINGS: Findings = { problems: [], notes: [] };

export async function findUpgradeRefusals(
  members: readonly MemberStatus[],
  frontends: readonly string[],
  { dialer, secret }: CommandCredentials,
): Promise<Findings> {
  const vitals = members.flatMap(({ server }) => server?.vitals ?? []);
  if (vitals.every(({ peerAccess }) => peerAccess !== undefined)) return NO_FINDINGS;
  if (!vitals.some(({ hasPeerTls }) => hasPeerTls)) return checkSecrets(members, frontends, secret);
  return dialer.tls === null
    ? { problems: [], notes: ["Without --tls, it is not checked which certificates 0.9 takes for members'."] }
    : checkCertificates(members, frontends, dialer, dialer.tls.credentials);
}

async function checkSecrets(
  members: readonly MemberStatus[],
  frontends: readonly string[],
  ownSecretPath: string,
): Promise<Findings> {
  const running = members.filter(({ server }) => server !== null);
  if (running.length < 2) return NO_FINDINGS;
  const anonymous = await askWith(running, new ClusterSecret(null));
  const localPaths = running.flatMap(({ address }, at) =>
    isLocalAddress(address) ? (anonymous[at]?.secretPath ?? []) : [],
  );
  const paths = [...new Set([ownSecretPath, ...localPaths])].filter((path) => existsSync(path));
  const text = process.env["ETCD_CLUSTER_SECRET"]?.trim() || null;
  const secrets = [
    ...paths.map((path) => new ClusterSecret(path, { text: null, advertisedAddresses: [] })),
    ...(text === null ? [] : [new ClusterSecret(null, { text, advertisedAddresses: [] })]),
  ];
  const answers = await Promise.all(secrets.map((each) => askWith(running, each)));
  const knowers = answers.map((checks) => running.filter((_, at) => checks[at]?.sharesProof === true));
  const willDemand = running.map((member, at) => {
    const check = anonymous[at] ?? null;
    const usesOwnFile = knowers[paths.indexOf(check?.secretPath ?? "")]?.includes(member) ?? null;
    return willDemandSecret(member, check, usesOwnFile, knowers.flat().includes(member));
  });
  if (willDemand.every((demands) => demands === false)) return NO_FINDINGS;

  const notes = frontends
    .filter(() => !running.every(({ address }) => isLocalAddress(address)))
    .map(
      (address) =>
        `If the members have a secret, start the frontend at ${address} with 0.9 and --secret. Otherwise it still serves clients, but cannot compare members of 0.9 for "raftkv check".`,
    );
  const [most = []] = knowers.toSorted((a, b) => b.length - a.length);
  const others = running.filter((member, at) => !most.includes(member) && anonymous[at] !== null);
  if (most.length === running.length) return { problems: [], notes };
  if (most.length === 0 || others.length === 0 || !willDemand.includes(true)) {
    const unchecked =
      "A member of 0.9 that was given a secret refuses members without it. Whether all have the same one is not checked: pass it with --secret FILE, on a machine that reaches the peer ports.";
    return { problems: [], notes: [unchecked, ...notes] };
  }
  const label = (some: readonly MemberStatus[]): string =>
    createLabelerShowingIds(members).shortLabelFor(some.map(({ id }) => id));
  const differs = `After the upgrade, the members would refuse each other: the secret of ${label(most)} is not accepted at ${label(others)}, which has another secret or none, or uses --via. ${SECRET_ADVICE}`;
  return { problems: [problem("upgradeRefuses", null, differs)], notes };
}

/** Returns whether the member would demand a secret with 0.9, or null if that cannot be told from here. */
function willDemandSecret(
  { id, address, server, supervised }: MemberStatus,
  check: PeerCheck | null,
  usesOwnFile: boolean | null,
  hasAcceptedSecret: boolean,
): boolean | null {
  if (check === null) return null;
  if (supervised && check.authEnabled) return true;
  const isLocal = isLocalAddress(address);
  if (server?.vitals?.hasEtcdFlags) {
    // Such a member always names the generated file. Across machines, it refuses callers only for a given secret.
    if (!isLocal) return check.refusesCaller;
    return usesOwnFile === null ? null : !usesOwnFile;
  }
  if (basename(check.secretPath) !== "secret") return true;
  // A generated secret is in the state directory, and works only on its machine.
  if (!isLocal) return hasAcceptedSecret || null;
  return usesOwnFile === null ? null : !existsSync(serverPaths(dirname(check.secretPath), id).stateFile);
}

function askWith(members: readonly MemberStatus[], secret: ClusterSecret): Promise<(PeerCheck | null)[]> {
  const authenticator = new Authenticator(
    { dialer: ANONYMOUS_PLAINTEXT_DIALER, clusterSecretPath: null },
    secret,
  );
  return Promise.all(
    members.map(({ address }) => askIfPeerAuthWouldSucceed(authenticator, address).catch(nullIfRaftKvError)),
  );
}

async function checkCertificates(
  members: readonly MemberStatus[],
  frontends: readonly string[],
  dialer: Dialer,
  credentials: TlsCredentials,
): Promise<Findings> {
  const addresses = members.map(({ address }) => address);
  const shown = await Promise.all(addresses.map((address) => certificateAt(address, credentials)));
  const own = shown.flatMap((certificate) => certificate ?? []);
  const cas = credentials.trustedCaCertificates;
  const hosts = addresses.map((address) => splitAddress(address).host);
  const isMember = (certificate: X509Certificate): boolean =>
    belongsToMember(certificate, { own, hosts, peerCas: cas, clientCas: cas, allowedNames: [] });
  const problems: Problem[] = [];
  for (const address of frontends) {
    const certificate = await certificateAt(address, credentials);
    // A frontend whose clients have another CA calls the members with another certificate.
    if (certificate === null || own.every(({ issuer }) => issuer !== certificate.issuer)) continue;
    if (!isPeerCertificate(certificate) || isMember(certificate)) continue;
    const text = `After the upgrade, the members would refuse the frontend at ${address}: its certificate for ${JSON.stringify(commonNameOf(certificate))} names no member's host. To let it in, ${NAME_ADVICE}`;
    problems.push(problem("upgradeRefuses", null, text));
  }

  const notes: string[] = [];
  const { certificate } = credentials;
  const asMember = new Authenticator({ dialer, clusterSecretPath: null });
  const check = await askIfPeerAuthWouldSucceed(asMember, addresses[0] ?? "").catch(nullIfRaftKvError);
  if (certificate !== null && check?.sharesProof === true && !isMember(certificate))
    notes.push(
      `The members take this command's certificate for a member's. Unless their CA signs only members, 0.9 takes it for the user ${JSON.stringify(commonNameOf(certificate))}.`,
    );
  if (
    !own.some((each) =>
      belongsToMember(each, { own: [], hosts: [], peerCas: cas, clientCas: cas, allowedNames: [] }),
    )
  )
    notes.push(
      "If one CA signs members and clients, 0.9 takes a certificate for a member's only if it names a member's host. " +
        'Run "raftkv check" through each frontend, and "raftkv etcd --check" at each member with --peer-client-cert-file. ' +
        `If an agent or frontend has another certificate, ${NAME_ADVICE}`,
    );
  return { problems, notes };
}

/** Resolves to the certificate that a port shows, without verifying it, or to null if the handshake fails. */
function certificateAt(address: string, { context }: TlsCredentials): Promise<X509Certificate | null> {
  return new Promise((resolve) => {
    const options = { secureContext: context, rejectUnauthorized: false, timeout: HANDSHAKE_TIMEOUT_MS };
    const socket = connect({ ...splitAddress(address), ...options });
    const finish = (certificate: X509Certificate | null): void => {
      socket.destroy();
      resolve(certificate);
    };
    socket.once("secureConnect", () => finish(new X509Certificate(socket.getPeerCertificate().raw)));
    for (const event of ["error", "timeout", "close"]) socket.on(event, () => finish(null));
  });
}
