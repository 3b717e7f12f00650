import { GrpcError } from "../../../net/grpc/status.ts";
import type { SimCluster } from "../cluster.ts";
import { callEtcdApiWithoutRetry, type SimEndpoint, type TokenAuthenticatedCaller } from "./etcd-call.ts";
import type { SimEtcdRequest, ProtoFields } from "./etcd-messages.ts";
import type { SimServer } from "../server.ts";

const DEFAULT_CALL_TIMEOUT_US = 1_000_000;
const FRONTEND_CHANCE = 0.4;

/** A client that calls members and frontends with plain gRPC. Its calls time out, and are never retried. */
export class DirectToServerClient {
  readonly cluster: SimCluster;
  readonly servers: readonly SimServer[];
  readonly #timeoutUs: number;
  readonly #name: string;
  #inFlightCallCount = 0;
  #isStopped = false;

  constructor(
    name: string,
    cluster: SimCluster,
    servers: readonly SimServer[] = cluster.servers,
    timeoutUs: number = DEFAULT_CALL_TIMEOUT_US,
  ) {
    this.servers = servers;
    this.#timeoutUs = timeoutUs;
    this.#name = name;
    this.cluster = cluster;
  }

  /** Whether no call is in progress. */
  get isIdle(): boolean {
    return this.#inFlightCallCount === 0;
  }

  /** Sleeps in virtual time. Resolves to false if the client has been stopped. */
  async sleep(durationUs: number): Promise<boolean> {
    await new Promise<void>((resolve) => this.cluster.timeline.schedule(durationUs, resolve));
    return !this.#isStopped;
  }

  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Calls `endpoint`, by default a random one. Resolves to null if no answer arrives. `detail` is added to the
   * trace event.
   */
  async call(
    request: SimEtcdRequest,
    detail: object,
    endpoint: SimEndpoint = this.pickEndpoint(),
    caller?: TokenAuthenticatedCaller,
  ): Promise<ProtoFields | GrpcError | null> {
    this.#inFlightCallCount += 1;
    const answer = await new Promise<ProtoFields | GrpcError | null>((resolve) => {
      callEtcdApiWithoutRetry(this.cluster, endpoint, request, { timeoutUs: this.#timeoutUs, caller }, resolve);
    });
    this.#inFlightCallCount -= 1;
    const outcome = answer instanceof GrpcError ? answer.message : answer === null ? "no answer" : "done";
    this.recordTraceEvent(`${request.method}: ${outcome}`, { at: endpoint.name, ...detail });
    return answer;
  }

  /** Picks a running server or a frontend. A client that is bound to some of the servers uses no frontend. */
  pickEndpoint(): SimEndpoint {
    const { random, servers, frontends } = this.cluster;
    return this.servers === servers && random.chance(FRONTEND_CHANCE) ? random.pick(frontends) : this.pickServer();
  }

  pickServer(): SimServer {
    const [running] = this.cluster.random.shuffle(this.servers.filter(({ node }) => node !== null));
    return running ?? this.cluster.servers[0];
  }

  recordTraceEvent(what: string, detail: unknown): void {
    this.cluster.recordTraceEvent({ subject: this.#name, what, detail });
  }
}
