import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import type { SimCluster } from "../cluster.ts";
import { callEtcdApiWithoutRetry, type SimEndpoint, type SingleCallOptions } from "./etcd-call.ts";
import type { SimEtcdRequest } from "./etcd-messages.ts";
import { SimServer } from "../server.ts";

const DEFAULT_CALL_TIMEOUT_US = 1_000_000;

/** A client that works until it is stopped. */
export interface Workload {
  /** Whether no call is in progress. */
  readonly isIdle: boolean;
  stop(): void;
}

/** Runs `work` with a new client. */
export function startWorkload(
  name: string,
  cluster: SimCluster,
  work: (client: DirectToServerClient) => Promise<void>,
  endpoints?: readonly SimEndpoint[],
): Workload {
  const client = new DirectToServerClient(name, cluster, endpoints);
  work(client).catch(cluster.fail);
  return client;
}

/** A client that calls members and frontends with plain gRPC. Its calls time out, and are never retried. */
export class DirectToServerClient implements Workload {
  readonly cluster: SimCluster;
  readonly #endpoints: readonly SimEndpoint[];
  readonly #timeoutUs: number;
  readonly #name: string;
  #inFlightCallCount = 0;
  #isStopped = false;

  constructor(
    name: string,
    cluster: SimCluster,
    endpoints: readonly SimEndpoint[] = [...cluster.servers, ...cluster.frontends],
    timeoutUs: number = DEFAULT_CALL_TIMEOUT_US,
  ) {
    this.#endpoints = endpoints;
    this.#timeoutUs = timeoutUs;
    this.#name = name;
    this.cluster = cluster;
  }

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
    options: Partial<SingleCallOptions> = {},
  ): Promise<ProtoFields | GrpcError | null> {
    this.#inFlightCallCount += 1;
    const answer = await new Promise<ProtoFields | GrpcError | null>((resolve) => {
      callEtcdApiWithoutRetry(
        this.cluster,
        endpoint,
        request,
        { timeoutUs: this.#timeoutUs, ...options },
        resolve,
      );
    });
    this.#inFlightCallCount -= 1;
    const outcome = answer instanceof GrpcError ? answer.message : answer === null ? "no answer" : "done";
    this.recordTraceEvent(`${request.method}: ${outcome}`, { at: endpoint.name, ...detail });
    return answer;
  }

  get servers(): readonly SimServer[] {
    return this.#endpoints.filter((each) => each instanceof SimServer);
  }

  /** Picks a running member or a frontend. */
  pickEndpoint(): SimEndpoint {
    const running = this.#endpoints.filter((each) => !(each instanceof SimServer) || each.node !== null);
    return this.cluster.random.shuffle(running)[0] ?? this.cluster.servers[0];
  }

  pickServer(): SimServer {
    const running = this.servers.filter(({ node }) => node !== null);
    return this.cluster.random.shuffle(running)[0] ?? this.cluster.servers[0];
  }

  recordTraceEvent(what: string, detail: unknown): void {
    this.cluster.recordTraceEvent({ subject: this.#name, what, detail });
  }
}
