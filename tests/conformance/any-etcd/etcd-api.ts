/** Calls the services of etcd with grpc-js and proto/etcd, and shows what they answer in short texts. */
import {
  Client,
  credentials,
  Metadata,
  type ClientDuplexStream,
  type ServiceDefinition,
  type ServiceError,
} from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { join } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";

const definitions = loadSync(["rpc.proto", "lock.proto", "election.proto"], {
  includeDirs: [join(import.meta.dir, "../../../proto/etcd")],
  keepCase: true,
  longs: String,
  enums: String,
  defaults: true,
});

const PACKAGES: Readonly<Record<string, string>> = { Lock: "v3lockpb", Election: "v3electionpb" };

/** Longer than any answer takes, on a busy machine too. */
const PATIENCE_MS = 60_000;

interface KeyValue {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly create_revision: string;
  readonly mod_revision: string;
  readonly version: string;
  readonly lease: string;
}

interface Event {
  readonly type: "PUT" | "DELETE";
  readonly kv: KeyValue;
  readonly prev_kv: KeyValue | null;
}

interface Header {
  readonly member_id: string;
  readonly revision: string;
}

export interface WatchResponse {
  readonly header: Header;
  readonly watch_id: string;
  readonly created: boolean;
  readonly canceled: boolean;
  readonly compact_revision: string;
  readonly cancel_reason: string;
  readonly fragment: boolean;
  readonly events: readonly Event[];
}

/** The fields that the tests read. */
export interface Response {
  readonly header: Header;
  readonly key: Buffer;
  readonly succeeded: boolean;
  readonly prev_kv: KeyValue | null;
  readonly kv: KeyValue;
  readonly kvs: readonly KeyValue[];
  readonly range_response: object;
  readonly more: boolean;
  readonly count: string;
  readonly keys: readonly Buffer[];
  readonly leader: {
    readonly name: Buffer;
    readonly key: Buffer;
    readonly rev: string;
    readonly lease: string;
  };
  readonly leases: readonly { readonly ID: string }[];
  readonly ID: string;
  readonly TTL: string;
  readonly grantedTTL: string;
  readonly member: Member;
  readonly members: readonly Member[];
  readonly alarms: readonly object[];
  readonly version: string;
  readonly raftIndex: string;
  readonly raftAppliedIndex: string;
  readonly errors: readonly string[];
  readonly token: string;
  readonly enabled: boolean;
  readonly authRevision: string;
  readonly users: readonly string[];
  readonly roles: readonly string[];
  readonly perm: readonly Permission[];
  readonly hash: number;
  readonly hash_revision: string;
  readonly compact_revision: string;
}

interface Permission {
  readonly permType: string;
  readonly key: Buffer;
  readonly range_end: Buffer;
}

interface Member {
  readonly ID: string;
  readonly name: string;
  readonly peerURLs: readonly string[];
  readonly clientURLs: readonly string[];
}

export interface CallSettings {
  readonly timeoutMs?: number;
  readonly metadata?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal;
}

export class EtcdApi {
  readonly #client: Client;

  constructor(address: string) {
    this.#client = new Client(address, credentials.createInsecure(), {
      "grpc.max_receive_message_length": -1,
      "grpc.enable_http_proxy": 0,
      // Each test has connections of its own.
      "grpc.use_local_subchannel_pool": 1,
    });
  }

  /** Rejects with "CODE text", the code being a number. */
  call(method: string, request: object = {}, settings: CallSettings = {}): Promise<Response> {
    const { path, requestSerialize, responseDeserialize } = methodOf(method);
    const { timeoutMs = PATIENCE_MS, metadata = {}, signal } = settings;
    return new Promise((resolve, reject) => {
      const call = this.#client.makeUnaryRequest(
        path,
        requestSerialize,
        responseDeserialize,
        request,
        metadataOf(metadata),
        { deadline: Date.now() + timeoutMs },
        (error, response) => {
          if (error === null) resolve(response as Response);
          else reject(explained(error));
        },
      );
      signal?.addEventListener("abort", () => call.cancel());
    });
  }

  /** Returns the revision. */
  async put(key: string, value = "", more: object = {}): Promise<number> {
    const { header } = await this.call("KV/Put", { key: bytes(key), value: bytes(value), ...more });
    return Number(header.revision);
  }

  /** Returns the revision. */
  async delete(key: string): Promise<number> {
    return Number((await this.call("KV/DeleteRange", { key: bytes(key) })).header.revision);
  }

  stream<R>(method: string, metadata: Readonly<Record<string, string>> = {}): Stream<R> {
    const { path, requestSerialize, responseDeserialize } = methodOf(method);
    return new Stream(
      this.#client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize, metadataOf(metadata)),
    );
  }

  /** Resolves to the chunks. Rejects as `call`. */
  async rangeStream(request: object): Promise<readonly Response[]> {
    const { path, requestSerialize, responseDeserialize } = methodOf("KV/RangeStream");
    const call = this.#client.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request);
    const chunks = await Array.fromAsync<{ range_response: Response }>(call).catch((error: ServiceError) => {
      throw explained(error);
    });
    return chunks.map(({ range_response }) => range_response);
  }

  /** Resolves to the file. Rejects as `call`. */
  async snapshot(metadata: Readonly<Record<string, string>> = {}): Promise<Buffer> {
    const { path, requestSerialize, responseDeserialize } = methodOf("Maintenance/Snapshot");
    const call = this.#client.makeServerStreamRequest(
      path,
      requestSerialize,
      responseDeserialize,
      {},
      metadataOf(metadata),
    );
    const chunks = await Array.fromAsync<{ blob: Buffer }>(call).catch((error: ServiceError) => {
      throw explained(error);
    });
    return Buffer.concat(chunks.map(({ blob }) => blob));
  }

  /** Observes an election. */
  observe(name: string): Stream<Response> {
    const stream = this.stream<Response>("Election/Observe");
    stream.send({ name: bytes(name) });
    stream.end();
    return stream;
  }

  watch(metadata: Readonly<Record<string, string>> = {}): WatchStream {
    return new WatchStream(this.stream("Watch/Watch", metadata));
  }

  close(): void {
    this.#client.close();
  }
}

export class Stream<R> {
  readonly #call: ClientDuplexStream<unknown, unknown>;
  readonly #responses: AsyncIterator<R>;

  constructor(call: ClientDuplexStream<unknown, unknown>) {
    this.#call = call;
    this.#responses = call[Symbol.asyncIterator]() as AsyncIterator<R>;
  }

  send(request: object): void {
    this.#call.write(request);
  }

  /** Rejects with "CODE text" when the call fails, and if there is no response for long. */
  async next(): Promise<R> {
    const { promise: late, reject } = Promise.withResolvers<never>();
    const timer = setTimeout(() => reject(new Error("no response")), PATIENCE_MS);
    try {
      const { done, value } = await Promise.race([this.#responses.next(), late]);
      if (done === true) throw new Error("the call has ended");
      return value;
    } catch (error) {
      throw "details" in (error as object) ? explained(error as ServiceError) : error;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Sends nothing more. */
  end(): void {
    this.#call.end();
  }

  cancel(): void {
    this.#call.on("error", () => {});
    this.#call.cancel();
  }
}

export class WatchStream {
  readonly stream: Stream<WatchResponse>;

  constructor(stream: Stream<WatchResponse>) {
    this.stream = stream;
  }

  /** Asks for a watch, without waiting. */
  ask(key: string, more: object = {}): void {
    this.stream.send({ create_request: { key: bytes(key), ...more } });
  }

  /** Resolves to the watch's id when it is created. Only for streams that get nothing else meanwhile. */
  async create(key: string, more: object = {}): Promise<string> {
    this.ask(key, more);
    const { created, canceled, watch_id: id } = await this.stream.next();
    if (!created || canceled) throw new Error("the watch was not created");
    return id;
  }

  unwatch(watchId: string | number): void {
    this.stream.send({ cancel_request: { watch_id: watchId } });
  }

  requestProgress(): void {
    this.stream.send({ progress_request: {} });
  }

  /** Returns the next response, as `shown` does. */
  async next(): Promise<string> {
    return shown(await this.stream.next());
  }

  /** Returns the next events of one watch, from as many responses as it takes. */
  async events(count: number): Promise<readonly string[]> {
    const events: string[] = [];
    while (events.length < count) events.push(...(await this.stream.next()).events.map(shownEvent));
    return events;
  }

  cancel(): void {
    this.stream.cancel();
  }
}

/** Returns texts such as "0 created" or "0: put a=1 @5, delete b @5". The number in front is the watch's id. */
export function shown(response: WatchResponse): string {
  const { watch_id: id, created, canceled, compact_revision: compacted, cancel_reason: reason } = response;
  const events = response.events.map(shownEvent).join(", ");
  const words = [
    ...(created ? ["created"] : []),
    ...(canceled ? ["canceled"] : []),
    ...(compacted === "0" ? [] : [`compacted ${compacted}`]),
    ...(reason === "" ? [] : [`(${reason})`]),
    ...(response.fragment ? ["part"] : []),
  ];
  if (words.length === 0 && events === "") return `${id}: progress ${response.header.revision}`;
  return [id, ...words].join(" ") + (events === "" ? "" : `: ${events}`);
}

/** Shows every field that is set. */
function shownEvent({ type, kv, prev_kv: former }: Event): string {
  const before = former === null ? "" : ` was ${former.value.toString()} @${former.mod_revision}`;
  const { key, value, mod_revision: revision, create_revision: created, version, lease } = kv;
  if (type === "PUT") return `put ${key.toString()}=${value.toString()} @${revision}${before}`;
  const others = value.length > 0 || [created, version, lease].some((field) => field !== "0");
  return `delete ${key.toString()} @${revision}${others ? " with other fields" : ""}${before}`;
}

/** Returns why a call failed: "CODE text". */
export async function failure(call: Promise<unknown>): Promise<string> {
  try {
    await call;
    return "it succeeded";
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

export function bytes(text: string): Buffer {
  return Buffer.from(text);
}

/** Returns the fields of a request that mean every key with the prefix. */
export function prefix(text: string): { readonly key: Buffer; readonly range_end: Buffer } {
  const end = bytes(text);
  end[end.length - 1] = (end.at(-1) ?? 0) + 1;
  return { key: bytes(text), range_end: end };
}

export function methodOf(method: string): ServiceDefinition[string] {
  const [service = "", name = ""] = method.split("/");
  const definition = definitions[`${PACKAGES[service] ?? "etcdserverpb"}.${service}`] as ServiceDefinition;
  return requireDefined(definition[name], method);
}

function metadataOf(entries: Readonly<Record<string, string>>): Metadata {
  const metadata = new Metadata();
  for (const [name, value] of Object.entries(entries)) metadata.set(name, value);
  return metadata;
}

function explained({ code, details }: ServiceError): Error {
  return new Error(`${code} ${details}`);
}
