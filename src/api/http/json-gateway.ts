/**
 * The API of etcd with JSON, for programs without gRPC:
 *
 *   $ curl localhost:8001/v3/kv/put -d '{"key": "Zm9v", "value": "YmFy"}'
 *   {"header":{"cluster_id":"…","member_id":"1","revision":"2","raft_term":"1"}}
 *
 * Each request becomes a call of this process to itself, so that it has the same rights and errors. Keys and values are in base64,
 * integers of 64 bits are texts, and default values are left out.
 */
import protobuf from "protobufjs";
import { defined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { ClientStream } from "../../net/grpc/client-stream.ts";
import { GrpcClient } from "../../net/grpc/client.ts";
import type { HttpHandler, HttpRequest } from "../../net/grpc/http1.ts";
import { Room, Share, type Claim } from "../../net/grpc/http2/room.ts";
import { memoryConnection } from "../../net/grpc/memory-socket.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { TurnQueue } from "../../net/grpc/turn-queue.ts";
import { schema } from "../../net/wire/definition.ts";
import { etcdSchema } from "../../net/wire/etcd-schema.ts";
import { encodeJson } from "./json-request.ts";
import { MAX_DEPTH } from "./json-text.ts";

const METHODS: Readonly<Record<string, string>> = {
  "/v3/kv/range": "etcdserverpb.KV/Range",
  "/v3/kv/rangestream": "etcdserverpb.KV/RangeStream",
  "/v3/kv/put": "etcdserverpb.KV/Put",
  "/v3/kv/deleterange": "etcdserverpb.KV/DeleteRange",
  "/v3/kv/txn": "etcdserverpb.KV/Txn",
  "/v3/kv/compaction": "etcdserverpb.KV/Compact",
  "/v3/watch": "etcdserverpb.Watch/Watch",
  "/v3/lease/grant": "etcdserverpb.Lease/LeaseGrant",
  "/v3/lease/revoke": "etcdserverpb.Lease/LeaseRevoke",
  "/v3/kv/lease/revoke": "etcdserverpb.Lease/LeaseRevoke",
  "/v3/lease/keepalive": "etcdserverpb.Lease/LeaseKeepAlive",
  "/v3/lease/timetolive": "etcdserverpb.Lease/LeaseTimeToLive",
  "/v3/kv/lease/timetolive": "etcdserverpb.Lease/LeaseTimeToLive",
  "/v3/lease/leases": "etcdserverpb.Lease/LeaseLeases",
  "/v3/kv/lease/leases": "etcdserverpb.Lease/LeaseLeases",
  "/v3/cluster/member/list": "etcdserverpb.Cluster/MemberList",
  "/v3/cluster/member/add": "etcdserverpb.Cluster/MemberAdd",
  "/v3/cluster/member/update": "etcdserverpb.Cluster/MemberUpdate",
  "/v3/cluster/member/promote": "etcdserverpb.Cluster/MemberPromote",
  "/v3/cluster/member/remove": "etcdserverpb.Cluster/MemberRemove",
  "/v3/maintenance/alarm": "etcdserverpb.Maintenance/Alarm",
  "/v3/maintenance/status": "etcdserverpb.Maintenance/Status",
  "/v3/maintenance/defragment": "etcdserverpb.Maintenance/Defragment",
  "/v3/maintenance/hash": "etcdserverpb.Maintenance/Hash",
  "/v3/maintenance/hashkv": "etcdserverpb.Maintenance/HashKV",
  "/v3/maintenance/snapshot": "etcdserverpb.Maintenance/Snapshot",
  "/v3/maintenance/transfer-leadership": "etcdserverpb.Maintenance/MoveLeader",
  "/v3/auth/enable": "etcdserverpb.Auth/AuthEnable",
  "/v3/auth/disable": "etcdserverpb.Auth/AuthDisable",
  "/v3/auth/status": "etcdserverpb.Auth/AuthStatus",
  "/v3/auth/authenticate": "etcdserverpb.Auth/Authenticate",
  "/v3/auth/user/add": "etcdserverpb.Auth/UserAdd",
  "/v3/auth/user/get": "etcdserverpb.Auth/UserGet",
  "/v3/auth/user/list": "etcdserverpb.Auth/UserList",
  "/v3/auth/user/delete": "etcdserverpb.Auth/UserDelete",
  "/v3/auth/user/changepw": "etcdserverpb.Auth/UserChangePassword",
  "/v3/auth/user/grant": "etcdserverpb.Auth/UserGrantRole",
  "/v3/auth/user/revoke": "etcdserverpb.Auth/UserRevokeRole",
  "/v3/auth/role/add": "etcdserverpb.Auth/RoleAdd",
  "/v3/auth/role/get": "etcdserverpb.Auth/RoleGet",
  "/v3/auth/role/list": "etcdserverpb.Auth/RoleList",
  "/v3/auth/role/delete": "etcdserverpb.Auth/RoleDelete",
  "/v3/auth/role/grant": "etcdserverpb.Auth/RoleGrantPermission",
  "/v3/auth/role/revoke": "etcdserverpb.Auth/RoleRevokePermission",
  "/v3/lock/lock": "v3lockpb.Lock/Lock",
  "/v3/lock/unlock": "v3lockpb.Lock/Unlock",
  "/v3/election/campaign": "v3electionpb.Election/Campaign",
  "/v3/election/proclaim": "v3electionpb.Election/Proclaim",
  "/v3/election/leader": "v3electionpb.Election/Leader",
  "/v3/election/observe": "v3electionpb.Election/Observe",
  "/v3/election/resign": "v3electionpb.Election/Resign",
  // For the dashboard.
  "/v3/raftkv/Status": "raft.FrontEnd/Status",
  "/v3/raftkv/WhoAmI": "raft.FrontEnd/WhoAmI",
  "/v3/raftkv/StartRaft": "raft.FrontEnd/StartRaft",
  "/v3/raftkv/StartServer": "raft.FrontEnd/StartServer",
  "/v3/raftkv/StopServer": "raft.FrontEnd/StopServer",
  "/v3/raftkv/TransferLeadership": "raft.FrontEnd/TransferLeadership",
};

/** https://github.com/googleapis/googleapis/blob/master/google/rpc/code.proto */
const HTTP_STATUS: ReadonlyMap<number, number> = new Map([
  [STATUS.cancelled, 499],
  [STATUS.invalidArgument, 400],
  [STATUS.deadlineExceeded, 504],
  [STATUS.notFound, 404],
  [STATUS.alreadyExists, 409],
  [STATUS.permissionDenied, 403],
  [STATUS.unauthenticated, 401],
  [STATUS.resourceExhausted, 429],
  [STATUS.failedPrecondition, 400],
  [STATUS.aborted, 409],
  [STATUS.outOfRange, 400],
  [STATUS.unimplemented, 501],
  [STATUS.unavailable, 503],
]);

/**
 * Larger messages take longer to encode than followers wait for a heartbeat, and during that time the process does nothing else. The
 * largest value has 4 MiB.
 */
const MAX_RESPONSE_BYTES = 5 * 1024 * 1024;

/** JSON is decoded and encoded here. Sixteen large requests that arrived together would otherwise delay heartbeats until an election. */
const queue = new TurnQueue();

/** The gateway takes an answer whole, and keeps it until its turn. So only 64 of those that may be large are fetched at a time. */
const READS = /^etcdserverpb\.KV\/(Range|Txn)$/;
const EXPECTED_BYTES = 1024 * 1024;
const answers = new Room({
  totalBytes: 64 * EXPECTED_BYTES,
  shareBytes: 32 * EXPECTED_BYTES,
  patienceMs: 1000,
});
const shares = new WeakMap<ByteStream, Share>();

// Protobufjs throws at 100 levels, which the response to nested transactions can have.
protobuf.util.recursionLimit = MAX_DEPTH;
protobuf.Reader.recursionLimit = MAX_DEPTH;

const JSON_FORM: protobuf.IConversionOptions = { longs: String, enums: String, bytes: String };
/** The messages of raft.proto look as in net/wire/wire.ts. */
const RAFT_JSON_FORM: protobuf.IConversionOptions = { ...JSON_FORM, longs: Number, defaults: true };

/** `serve` serves a new connection with gRPC. */
export function jsonGateway(serve: (connection: ByteStream) => void): HttpHandler {
  return async (request) => {
    const method = METHODS[request.target.replace(/\?.*/, "").replace("/v3beta/", "/v3/")];
    if (method === undefined) return new Response(null, { status: 404 });
    if (request.method !== "POST") return new Response(null, { status: 405, headers: { allow: "POST" } });
    let claim: Claim | null = null;
    try {
      if (READS.test(method)) claim = await roomFor(request);
      return await call(request, method, serve);
    } catch (error) {
      if (error instanceof GrpcError) return failure(error);
      throw error;
    } finally {
      claim?.release();
    }
  };
}

/** Resolves when the answer to a request may be fetched. */
async function roomFor({ connection }: HttpRequest): Promise<Claim> {
  const share = shares.get(connection) ?? new Share(answers);
  shares.set(connection, share);
  const granted = Promise.withResolvers<void>();
  const claim = share.claim(EXPECTED_BYTES, granted.resolve);
  if (!claim.isGranted) await granted.promise;
  return claim;
}

async function call(
  request: HttpRequest,
  name: string,
  serve: (connection: ByteStream) => void,
): Promise<Response> {
  const method = methodOf(name);
  const { requestStream, responseStream } = method;
  const requests = await queue.run(() => encode(method, request.body), request.connection);
  checkWaiting(request);
  const type = defined(method.resolvedResponseType, `${name} has no response`);
  const form = name.startsWith("raft.") ? RAFT_JSON_FORM : JSON_FORM;
  const client = new GrpcClient("", {
    maxMessageBytes: MAX_RESPONSE_BYTES,
    open: () => {
      const connection = memoryConnection(request.connection);
      serve(connection.server);
      return connection.client;
    },
  });
  const token = request.header("authorization");
  const metadata = token === null ? [] : ([["authorization", token]] as const);
  const responses = new ClientStream(client, `/${name}`, { timeoutMs: Infinity, metadata });
  const close = (): void => {
    request.exchange.off("close", close);
    responses.call.cancel();
    client.close();
  };
  request.exchange.once("close", close);
  responses.call.send(requests, true);
  const messages = responses[Symbol.asyncIterator]();
  const next = async (): Promise<string | null> => {
    try {
      const { done, value } = await messages.next();
      if (done !== true) {
        return await inTurn(request, value.length, () =>
          JSON.stringify(type.toObject(type.decode(value), form)),
        );
      }
      close();
      return null;
    } catch (error) {
      close();
      throw error;
    }
  };
  // An error before the first response has a status of its own.
  const first = await next();
  const headers = { "content-type": "application/json" };
  if (requestStream === true || responseStream === true) {
    const body = new ReadableStream(new Lines(first, next, close));
    return new Response(body, { headers: { ...headers, "transfer-encoding": "chunked" } });
  }
  close();
  return new Response(first, { headers });
}

/** Queues work on `bytes`, which count as held by the client until then. Rejects with GrpcError if the client is gone by then. */
function inTurn(request: HttpRequest, bytes: number, work: () => string): Promise<string> {
  request.hold(bytes);
  return queue.run(() => {
    request.hold(-bytes);
    checkWaiting(request);
    return work();
  }, request.connection);
}

function checkWaiting({ exchange }: HttpRequest): void {
  if (exchange.destroyed) throw new GrpcError(STATUS.cancelled, "the client has given up");
}

/** The responses of a stream, one on each line. */
class Lines {
  readonly cancel: () => void;
  readonly #next: () => Promise<string | null>;
  #first: string | null;

  constructor(first: string | null, next: () => Promise<string | null>, cancel: () => void) {
    this.#first = first;
    this.#next = next;
    this.cancel = cancel;
  }

  async pull(controller: ReadableStreamDefaultController<Uint8Array>): Promise<void> {
    try {
      const response = this.#first ?? (await this.#next());
      this.#first = null;
      if (response === null) controller.close();
      else controller.enqueue(line("result", response));
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      controller.enqueue(line("error", errorText(error)));
      controller.close();
    }
  }
}

function line(name: string, json: string): Uint8Array {
  return Buffer.from(`{"${name}":${json}}\n`);
}

/** `name` is "package.Service/Method". */
function methodOf(name: string): protobuf.Method {
  const [service = "", method = ""] = name.split("/");
  const root = name.startsWith("raft.") ? schema : etcdSchema();
  return defined(root.lookupService(service).methods[method], `proto/ has no ${name}`);
}

/** Returns the requests of a body, each with its prefix. Throws GrpcError if one of them is invalid. */
function encode({ name, resolvedRequestType, requestStream }: protobuf.Method, body: Buffer): Buffer {
  try {
    const messages = encodeJson(defined(resolvedRequestType, `${name} has no request`), body);
    if (messages.length > 1 && requestStream !== true)
      throw new GrpcError(
        STATUS.invalidArgument,
        `${name} takes one request, but the body has ${messages.length}`,
      );
    return Buffer.concat(messages.map((message) => frameMessage(message)));
  } catch (error) {
    if (error instanceof RaftKvError) throw new GrpcError(STATUS.invalidArgument, error.message);
    throw error;
  }
}

/** Returns an error as JSON, with the HTTP status that fits it. */
export function failure(error: GrpcError): Response {
  const status = HTTP_STATUS.get(error.status) ?? 500;
  return new Response(errorText(error), { status, headers: { "content-type": "application/json" } });
}

function errorText({ status, message }: GrpcError): string {
  return JSON.stringify({ code: status, message });
}
