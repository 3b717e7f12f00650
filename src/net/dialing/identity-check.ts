/**
 * Verifies which member is behind a new connection, before any other call uses the connection (rule N2 in RULES.md).
 * The check calls Status, which all releases serve.
 */
import { requireDefined } from "../../base/assert.ts";
import { ClientCall, type CallEnd } from "../grpc/client/client-call.ts";
import type { ClientConnection } from "../grpc/client/connector.ts";
import { UnaryResponseHandler } from "../grpc/client/unary-call.ts";
import { STATUS } from "../grpc/status.ts";
import { HTTP2_REQUIRED_ERROR } from "../grpc/call-errors.ts";
import { whyReleaseIsTooOld } from "../old-release.ts";
import { services } from "../wire/definition.ts";
import type { ServerStatus } from "../wire/wire.ts";
import type { PeerDialFailure, IdentityCheckResult, ClusterAndMemberId } from "./outcome.ts";

const MAX_STATUS_BYTES = 4 * 1024 * 1024;

export function verifyPeerIdentity(
  connection: ClientConnection,
  wanted: ClusterAndMemberId,
  timeoutMs: number,
  done: (outcome: IdentityCheckResult | PeerDialFailure) => void,
): void {
  const { path, frameRequestZeroCopy, responseDeserialize } = requireDefined(
    services.KeyValueStore["Status"],
    "Status",
  );
  const read = (answer: Buffer): IdentityCheckResult | PeerDialFailure => {
    try {
      return checkReportedIdentity(responseDeserialize(answer) as ServerStatus, wanted);
    } catch {
      return { cause: "wrongMember", detail: "another program answers" };
    }
  };
  const response = new UnaryResponseHandler((answer, end) =>
    done(answer === null ? classifyStatusError(end) : read(answer)),
  );
  const call = new ClientCall(response, { timeoutMs }, MAX_STATUS_BYTES, () => {});
  connection.startCall(call, path);
  call.send(frameRequestZeroCopy({}), true);
}

function checkReportedIdentity(
  { clusterId, id, version, processId = "" }: ServerStatus,
  wanted: ClusterAndMemberId,
): IdentityCheckResult | PeerDialFailure {
  if (clusterId === "") return { processId: null };
  if (clusterId === wanted.clusterId && id === wanted.id) {
    const detail = whyReleaseIsTooOld(version);
    return detail === null ? { processId } : { cause: "oldRelease", detail };
  }
  const cluster = clusterId === wanted.clusterId ? "this cluster" : `cluster ${clusterId}`;
  return {
    cause: "wrongMember",
    detail: `server ${id} of ${cluster} answers`,
    actualMember: { clusterId, id },
  };
}

function classifyStatusError({ error }: CallEnd): IdentityCheckResult | PeerDialFailure {
  // A server answers UNAUTHENTICATED to every call on a connection that violates its TLS settings, so this status means
  // a TLS failure.
  if (error?.status === STATUS.unauthenticated) return { cause: "tls", detail: error.message };
  if (error === HTTP2_REQUIRED_ERROR) return { cause: "refused", detail: error.message };
  if (error?.status === STATUS.deadlineExceeded) return { cause: "silent", detail: error.message };
  return { processId: null };
}
