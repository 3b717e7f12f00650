/** The calls of simulated clients. They use our gRPC client, and reach a member or a frontend over the simulated TCP. */
import { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { legacyMemberId } from "../../../engine/storage/member-ids.ts";
import type { RetryIds } from "../../../engine/kv/commands/command.ts";
import type { GrpcClient } from "../../../net/grpc/client/client.ts";
import { ClientStream } from "../../../net/grpc/client/client-stream.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import type { Metadata } from "../../../net/grpc/metadata.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { pause } from "../../../base/clock.ts";
import { RPC } from "../../../net/methods.ts";
import { formatCallIds, FORWARDED_RETRY_IDS_HEADER } from "../../../routing/writes/call-ids.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import type { SimFrontend } from "../frontend.ts";
import type { HostProcess } from "../os/host-process.ts";
import { SimDialer } from "../os/sim-dialer.ts";
import { SimServer } from "../server.ts";
import { parseResponseHeader, type SimEtcdRequest } from "./etcd-messages.ts";

/** The possible flow-control windows of a response. With the small one, a server must wait for most clients. */
const STREAM_WINDOW_BYTES_CHOICES = [256, 65_535] as const;

/** The responses of these methods have no header with a revision. */
const METHODS_WITHOUT_REVISION = /^\/raft\.|Cluster\/|Defragment|Snapshot/;
/** The fields of raft.proto's `KeyValue` in which a Get reports that it has failed. */
const GET_REPLY_FIELDS = { error: 19, code: 20 } as const;
/** The field of raft.proto's `Reply` which says that no leader has served the call. The error text follows it. */
const WRONG_LEADER_FIELD = 1;
const PERMISSION_DENIED_CODE = 9;

/** A process that clients can call. */
export type SimEndpoint = SimServer | SimFrontend;

/** A client that authenticates with a token. Other clients have the cluster's secret, and so all rights. */
export interface TokenAuthenticatedCaller {
  readonly uniqueClientAddress: string;
  readonly token: string | null;
}

export interface EtcdCallOptions {
  readonly caller?: TokenAuthenticatedCaller | undefined;
  /** Whether the client sends nothing after its request. */
  readonly isUnary: boolean;
  /** The deadline, which the server is told. By default there is none. */
  readonly timeoutUs?: number;
  /** The ids by which servers recognise a retry of this call. */
  readonly routed?: RetryIds | null;
  /** Whether the failure of any member may end the call, because it cannot be resumed. */
  readonly mayBreakOff?: boolean;
  /** Whether the client names itself as grpc-go. Only such a client may rely on `isUnknownOutcome`. */
  readonly isGoClient?: boolean;
  readonly onResponse: (response: ProtoFields) => void;
  /** Called with null if the call ends without a status from the server, which may have served it. */
  readonly onError: (error: GrpcError | null) => void;
}

/** The client's end of a call. Responses arrive in order until it is closed. */
export class EtcdCall {
  readonly #cluster: SimCluster;
  readonly #endpoint: SimEndpoint;
  readonly #path: string;
  readonly #process: HostProcess;
  readonly #stream: ClientStream;
  readonly #sentAtUs: number;
  readonly #compactedRevisionAtStart: number;
  #readPausedUntilUs = 0;
  #isOpen = true;

  constructor(cluster: SimCluster, endpoint: SimEndpoint, request: SimEtcdRequest, options: EtcdCallOptions) {
    const { caller, isUnary, timeoutUs = Infinity, routed = null } = options;
    this.#cluster = cluster;
    this.#endpoint = endpoint;
    // A follower may apply a compaction later than the model.
    const store = endpoint instanceof SimServer ? endpoint.machine?.store : undefined;
    this.#compactedRevisionAtStart = (store ?? cluster.checks.stateMachineChecker.model).compactedRevision;
    this.#sentAtUs = cluster.timeline.nowUs;
    this.#path = grpcPathForMethod(request.method);
    this.#process = caller
      ? cluster.network.tcp.startProcess(caller.uniqueClientAddress)
      : cluster.clientProcess;
    const sharesConnection = isUnary && caller === undefined;
    const connect = (): GrpcClient =>
      new SimDialer(this.#process).newClient(endpoint.address, {
        maxMessageBytes: Infinity,
        streamWindowBytes: cluster.random.pick(STREAM_WINDOW_BYTES_CHOICES),
      });
    const client = sharesConnection
      ? cluster.sharedConnections.getOrInsertComputed(endpoint, connect)
      : connect();
    const metadata: Metadata = [
      ...(caller ? [] : cluster.rootCredentials),
      ...(caller?.token ? [["token", caller.token] as const] : []),
      ...(options.isGoClient ? [["user-agent", "grpc-go/simulated"] as const] : []),
      ...(routed === null ? [] : [[FORWARDED_RETRY_IDS_HEADER, formatCallIds(routed)] as const]),
    ];
    this.#stream = this.#process.run(() => {
      const stream = new ClientStream(client, this.#path, { timeoutMs: timeoutUs / 1000, metadata });
      stream.call.send(frameMessage(request.body), isUnary);
      return stream;
    });
    this.#readResponses(options)
      .catch(cluster.fail)
      .finally(() => {
        if (caller) this.#process.kill();
        else if (!sharesConnection) this.#process.run(() => client.close());
      });
  }

  send(message: Buffer): void {
    this.#process.run(() => this.#stream.call.send(frameMessage(message)));
  }

  /** Makes the client stop reading for `durationUs`. */
  pauseReading(durationUs: number): void {
    this.#readPausedUntilUs = this.#cluster.timeline.nowUs + durationUs;
  }

  /** Cancels the call. No callback follows. */
  close(): void {
    this.#isOpen = false;
    this.#process.run(() => this.#stream.call.cancel());
  }

  #readResponses(options: EtcdCallOptions): Promise<void> {
    const { timeline } = this.#cluster;
    const read = async (): Promise<void> => {
      // The chunks of a RangeStream concatenate into one RangeResponse. Only the last chunk has a header.
      let chunks = "";
      for await (const bytes of this.#stream) {
        if (timeline.nowUs < this.#readPausedUntilUs)
          await pause(this.#process, (this.#readPausedUntilUs - timeline.nowUs) / 1000);
        if (!this.#isOpen) return;
        let response = new ProtoFields(bytes);
        if (this.#path === RPC.KV.RangeStream.path) {
          chunks += response.byteStringField(1);
          response = new ProtoFields(Buffer.from(chunks, "latin1"));
          if (response.repeatedMessageField(1).length === 0) continue;
        }
        const refusal = this.#path === RPC.KeyValueStore.Get.path ? errorInGetReply(response) : null;
        if (refusal !== null) return options.onError(refusal);
        if (this.#path.startsWith("/raft.FrontEnd/") && response.integerField(WRONG_LEADER_FIELD) !== 0)
          this.#checkFailureHasCause(response.byteStringField(WRONG_LEADER_FIELD + 1), options);
        if (!METHODS_WITHOUT_REVISION.test(this.#path)) this.#checkHeader(response);
        options.onResponse(response);
      }
    };
    return this.#process.run(read).catch((error: unknown) => {
      if (!(error instanceof GrpcError)) throw error;
      if (!this.#isOpen) return;
      // A frontend passes on a member's reset as a status. It is judged like a reset from the member itself.
      const isFromServer =
        this.#stream.call.hasReceivedTrailers && !error.message.includes("reset the stream");
      if (isFromServer && error.status === STATUS.internal) throw error;
      if (!isFromServer || error.status === STATUS.unavailable || error.status === STATUS.deadlineExceeded)
        this.#checkFailureHasCause(error.message, options);
      options.onError(isFromServer || this.#stream.outcome?.isUnprocessed === true ? error : null);
    });
  }

  #checkFailureHasCause(message: string, { timeoutUs = Infinity, mayBreakOff }: EtcdCallOptions): void {
    // Some runs keep so little history that even a prompt reader loses its revision, also in the middle of a response.
    const { stateMachineChecker, availabilityChecker } = this.#cluster.checks;
    const hasCompacted = stateMachineChecker.model.compactedRevision > this.#compactedRevisionAtStart;
    if (hasCompacted && /has been compacted|cannot continue this stream|reset the stream/.test(message))
      return;
    if (mayBreakOff === true && availabilityChecker.disturbancesSince(this.#sentAtUs)?.length !== 0) return;
    const call = { endpoint: this.#endpoint, sentAtUs: this.#sentAtUs };
    const mayWait = /\/(?:Lock|Campaign)$/.test(this.#path);
    availabilityChecker.checkFailure(call, timeoutUs, mayWait, () => `${this.#path} gets "${message}"`);
  }

  #checkHeader(response: ProtoFields): void {
    const endpoint = this.#endpoint;
    const { model } = this.#cluster.checks.stateMachineChecker;
    const { memberId, revision } = parseResponseHeader(response);
    const isOwnId = !(endpoint instanceof SimServer) || memberId === Number(legacyMemberId(endpoint.id));
    check("Revisions", isOwnId && revision >= 1 && revision <= model.revision, () => {
      return `${endpoint.name} answers as member ${memberId} with revision ${revision}, and the store has ${model.revision}`;
    });
  }
}

export interface SingleCallOptions extends Pick<EtcdCallOptions, "routed" | "caller" | "isGoClient"> {
  readonly timeoutUs: number;
  /** Whether the client cancels the call after `timeoutUs`, instead of sending a deadline. */
  readonly cancels?: boolean;
}

/** Sends a request and calls `settle` exactly once: with the first response or error, or with null if neither arrives. */
export function callEtcdApiWithoutRetry(
  cluster: SimCluster,
  endpoint: SimEndpoint,
  request: SimEtcdRequest,
  { cancels = false, ...options }: SingleCallOptions,
  settle: (answer: ProtoFields | GrpcError | null) => void,
): void {
  let isSettled = false;
  const once = (answer: ProtoFields | GrpcError | null): void => {
    if (!isSettled) settle(answer);
    isSettled = true;
  };
  const timeoutUs = cancels ? Infinity : options.timeoutUs;
  const call = new EtcdCall(cluster, endpoint, request, {
    ...options,
    timeoutUs,
    isUnary: true,
    onResponse: once,
    onError: once,
  });
  if (!cancels) return;
  cluster.timeline.schedule(options.timeoutUs, () => {
    call.close();
    once(null);
  });
}

/** Returns the failure that a Get of raft.proto reports inside its reply, as a gRPC error. */
function errorInGetReply(reply: ProtoFields): GrpcError | null {
  const error = reply.byteStringField(GET_REPLY_FIELDS.error);
  const isDenied = reply.integerField(GET_REPLY_FIELDS.code) === PERMISSION_DENIED_CODE;
  return error === "" ? null : new GrpcError(isDenied ? STATUS.permissionDenied : STATUS.unavailable, error);
}

/** Returns whether the error leaves a write's outcome unknown. After any other error, the write must never take effect. */
export function isUnknownOutcome({ message }: GrpcError): boolean {
  return message.startsWith("etcdserver: request timed out");
}

/**
 * The gRPC statuses that injected faults can cause. An error with one of these statuses is not compared with the model.
 * If a server reports data loss wrongly, other checks catch that.
 */
const FAULT_INDUCED_STATUSES: ReadonlySet<number> = new Set([
  STATUS.unavailable,
  STATUS.deadlineExceeded,
  STATUS.resourceExhausted,
  STATUS.dataLoss,
]);

/**
 * Returns the message of an error that the reference model can predict, or null for one that an injected fault may have
 * caused.
 */
export function errorMessageUnlessFaultInduced({ status, message }: GrpcError): string | null {
  // A member refuses to enable authentication while another one does not respond, and reports one that has not confirmed it.
  const isFaultInduced =
    FAULT_INDUCED_STATUSES.has(status) ||
    /would miss that clients need a login|has not confirmed it/.test(message);
  return isFaultInduced ? null : message.replace("etcdserver: ", "");
}

export function grpcPathForMethod(method: string): string {
  return `/${method.includes(".") ? "" : "etcdserverpb."}${method}`;
}
