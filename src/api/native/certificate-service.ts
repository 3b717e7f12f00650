/** Implements the Certificates service of raft.proto. Like etcd's services, it reports failures as gRPC statuses. */
import { X509Certificate } from "node:crypto";
import {
  certificateDigestOf,
  CLIENT_CERTIFICATE_HEADER,
  parseCertificateDigest,
  revocationDigestOf,
  RevocationIndex,
} from "../../auth/revocation-index.ts";
import type { Authenticator } from "../../auth/identity.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import type { AuthState } from "../../engine/kv/auth/auth-state.ts";
import {
  ALL_OF_NAME,
  findRevocation,
  MAX_REVOCATION_TABLE_BYTES,
  revocationTableBytes,
  withRevocation,
  type Revocation,
} from "../../engine/kv/auth/revocations.ts";
import { featureWaitsText, MIN_VERSION_FOR_REVOCATIONS } from "../../engine/kv/cluster-version.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { CERTIFICATE_ID_PATTERN, certificateIdOf } from "../../net/grpc/tls/certificate-id.ts";
import { expiryTimesOf } from "../../net/grpc/tls/certificate-warning.ts";
import { commonNameOf } from "../../net/grpc/tls/tls-admission.ts";
import { RPC } from "../../net/methods.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { CertificateDigest, RevocationArgs, RevokedCertificate } from "../../net/wire/wire.ts";
import { serveUnary, type ServedMethod } from "../calls/pipeline.ts";
import type { AuthContext } from "../etcd/auth/auth-service.ts";
import type { Members } from "../members.ts";

/** What the service needs to know about the certificates of the member that runs it. */
export interface MemberCertificates {
  /** Returns the state with the newest revocations, which may be ahead of the state machine. */
  readonly newestAuthState: () => AuthState;
  /** Returns the certificates with which the member listens and dials. */
  readonly own: () => readonly X509Certificate[];
  /** Returns whether the peer port takes the certificate for a member's, so that a revocation would leave it all rights. */
  readonly isMember: (certificate: X509Certificate) => boolean;
}

interface CertificateContext extends AuthContext {
  readonly certificates: MemberCertificates;
  readonly node: Pick<Node, "status">;
  readonly members: Pick<Members, "list" | "dialAddressOf">;
  readonly authenticator: Authenticator;
  readonly clusterId: string;
  readonly nowEpochMs: () => number;
}

const MAX_NAME_BYTES = 256;
/** A caller whose clock is further off would miss recent certificates of a name, or revoke future ones. */
const MAX_CLOCK_DIFFERENCE_MS = 300_000;
/** A member that is down must not keep a stolen certificate valid, so it is skipped after this time. */
const MEMBER_REPLY_TIMEOUT_MS = 1000;

export function certificateService(context: CertificateContext): readonly ServedMethod[] {
  const { machine, certificates, clusterId } = context;
  const { Certificates } = RPC;
  return [
    serveUnary(context, Certificates.RevokeCertificate, (args, call) => revoke(context, args, call)),
    serveUnary(context, Certificates.UnrevokeCertificate, (args, call) => unrevoke(context, args, call)),
    serveUnary(context, Certificates.ListRevocations, async () => ({
      revocations: machine.auth.revocations.map(toWireRevocation),
    })),
    serveUnary(context, Certificates.ReadRevocationDigests, async (known) => {
      const { revision, revocations } = certificates.newestAuthState();
      const isUnchanged = known.clusterId === clusterId && revision <= known.revision;
      return {
        clusterId,
        revision,
        isUnchanged,
        revocations: isUnchanged ? [] : revocations.map(revocationDigestOf),
        ownCertificates: known.withOwnCertificates ? certificates.own().map(certificateDigestOf) : [],
      };
    }),
  ];
}

async function revoke(context: CertificateContext, args: RevocationArgs, call: ServerCall): Promise<object> {
  const { machine } = context;
  const { certificate, ...target } = parseTarget(args);
  const { version } = machine.clusterInfo;
  if (version < MIN_VERSION_FOR_REVOCATIONS)
    throw refusal(featureWaitsText("revoking", MIN_VERSION_FOR_REVOCATIONS, version));
  const revocation: Revocation = {
    ...target,
    revokedAtMs: timeOfRevocation(args.revokedAtMs, Math.floor(context.nowEpochMs())),
    expiresAtMs: certificate === null ? 0 : Math.max(0, expiryTimesOf(certificate).expiresAtMs),
  };
  await refuseIfInUse(context, revocation, call);
  if (certificate !== null && context.certificates.isMember(certificate))
    throw refusal(
      "this is a certificate for members, which a revocation does not affect: remove the member whose host it names, replace the CA, or use --peer-crl-file",
    );
  if (
    revocationTableBytes(withRevocation(machine.auth.revocations, revocation)) > MAX_REVOCATION_TABLE_BYTES
  ) {
    const why = `the revocations would exceed ${MAX_REVOCATION_TABLE_BYTES} bytes`;
    throw refusal(`${why}: take back those of expired certificates with "raftkv cert unrevoke"`);
  }
  await commit(context, { kind: "revokeCertificate", revocation }, call);
  return {
    revocation: toWireRevocation(findRevocation(machine.auth.revocations, target) ?? revocation),
    namesNoUser: machine.auth.isEnabled && target.name !== "" && !machine.auth.users.has(target.name),
  };
}

async function unrevoke(
  context: CertificateContext,
  args: RevocationArgs,
  call: ServerCall,
): Promise<object> {
  const { machine } = context;
  const { certificate, ...target } = parseTarget(args);
  const former = findRevocation(machine.auth.revocations, target);
  if (former !== null) await commit(context, { kind: "unrevokeCertificate", revocation: target }, call);
  return {
    ...(former !== null && { revocation: toWireRevocation(former) }),
    isRevokedByName:
      certificate !== null && RevocationIndex.of(machine.auth.revocations).isRevoked(certificate),
  };
}

async function commit(context: CertificateContext, change: AuthChange, call: ServerCall): Promise<void> {
  await context.access.write(call, { kind: "auth", change });
  await context.access.awaitDiskWriteWithTimeout(context.waitUntilUsersSavedToDisk());
}

function parseTarget({ id, name, certificate: pem }: RevocationArgs): {
  readonly id: string;
  readonly name: string;
  readonly certificate: X509Certificate | null;
} {
  if ([id, name, pem].filter((text) => text !== "").length !== 1)
    throw new RaftKvError("invalidArgument", "give exactly one of id, name and certificate");
  if (id !== "" && !CERTIFICATE_ID_PATTERN.test(id))
    throw new RaftKvError("invalidArgument", "the id of a certificate has 20 lower-case hexadecimal digits");
  const certificate = pem === "" ? null : parseLeafCertificate(pem);
  const nameBytes = Buffer.from(certificate === null ? name : commonNameOf(certificate)).toString("latin1");
  if (certificate !== null)
    return { id: certificateIdOf(certificate), name: nameBytes.slice(0, MAX_NAME_BYTES), certificate };
  if (nameBytes.length > MAX_NAME_BYTES)
    throw new RaftKvError("invalidArgument", `a name has more than ${MAX_NAME_BYTES} bytes`);
  return { id: id || ALL_OF_NAME, name: nameBytes, certificate };
}

function parseLeafCertificate(pem: string): X509Certificate {
  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(pem);
  } catch (cause) {
    throw new RaftKvError("invalidArgument", "this is no certificate in PEM format", { cause });
  }
  if (certificate.ca)
    throw new RaftKvError(
      "invalidArgument",
      "this is the certificate of a CA: to end the trust in a CA, remove it from the CA files",
    );
  return certificate;
}

/** Prefers the caller's clock, because the caller's machine usually issues the next certificate. */
function timeOfRevocation(callerMs: number, ownMs: number): number {
  if (callerMs === 0) return ownMs;
  if (Math.abs(callerMs - ownMs) <= MAX_CLOCK_DIFFERENCE_MS) return callerMs;
  const seconds = Math.round(Math.abs(callerMs - ownMs) / 1000);
  throw refusal(`the clocks of the caller and the member differ by ${seconds} s: set them right`);
}

/** Throws RaftKvError if the revocation covers a certificate of the caller, of its frontend or of a member that responds. */
async function refuseIfInUse(
  context: CertificateContext,
  revocation: Revocation,
  call: ServerCall,
): Promise<void> {
  const index = RevocationIndex.of([revocation]);
  const isCovered = (digest: CertificateDigest): boolean => index.covers(digest);
  const users = await Promise.all(
    context.members.list().map(async (member) => {
      const own =
        member.id === context.node.status().id
          ? context.certificates.own().map(certificateDigestOf)
          : await fetchCertificatesOfMember(context, context.members.dialAddressOf(member));
      return own.some(isCovered) ? [Buffer.from(member.name, "latin1").toString() || `${member.id}`] : [];
    }),
  );
  const [member] = users.flat();
  if (member !== undefined)
    throw refusal(
      `this would revoke a certificate that member ${member} uses: give the member another one first`,
    );
  // The header needs no proof, because it can only cause a refusal.
  const relayed = call.header(CLIENT_CERTIFICATE_HEADER);
  const { certificate } = call.connection;
  const isOnConnection = certificate ? index.isRevoked(certificate) : false;
  if (relayed === null ? isOnConnection : isCovered(parseCertificateDigest(relayed)))
    throw refusal("this would revoke the certificate that the caller uses: call with another one");
  if (isOnConnection)
    throw refusal(
      "this would revoke the certificate that the frontend uses: give the frontend another one first",
    );
}

async function fetchCertificatesOfMember(
  { authenticator }: CertificateContext,
  address: string,
): Promise<readonly CertificateDigest[]> {
  const client = new RpcClient("Certificates", address, authenticator.privilegedDialer);
  const reply = await client
    .call("ReadRevocationDigests", { withOwnCertificates: true }, MEMBER_REPLY_TIMEOUT_MS)
    .catch(nullIfRaftKvError)
    .finally(() => client.close());
  return reply?.ownCertificates ?? [];
}

function toWireRevocation({ id, name, revokedAtMs, expiresAtMs }: Revocation): RevokedCertificate {
  return {
    id: id === ALL_OF_NAME ? "" : id,
    name: Buffer.from(name, "latin1").toString(),
    revokedAtMs,
    expiresAtMs,
  };
}

function refusal(why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", why);
}
