/** What every port answers over HTTP, as etcd does: to load balancers, Kubernetes and Prometheus. */
import type { HttpHandler } from "../../net/grpc/http1.ts";
import { metricsResponse, processMetrics, type Metric } from "../../base/observability/metrics.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { ownTurn } from "../../net/grpc/turn-queue.ts";
import type { Stall } from "../../engine/node/node.ts";
import { ETCD_VERSION } from "../etcd/header.ts";
import { failure, jsonGateway } from "./json-gateway.ts";
import { otherSiteRefusal } from "./other-sites.ts";

/** Returns the web page at a path, or null if there is none. */
export type Pages = (path: string) => Promise<Response | null>;

export interface HttpServiceOptions {
  readonly version: string;
  /** Where the port listens. */
  readonly hosts: readonly string[];
  /** Whether the port serves only clients with TLS. Default: as the process has configured it. */
  readonly isEncrypted?: boolean;
  readonly hasLeader: () => boolean | Promise<boolean>;
  /** Returns whether the server has not caught up since its start. */
  readonly isBehind?: () => boolean;
  /** Returns whether a client has activated the alarm NOSPACE. */
  readonly isOutOfSpace?: () => boolean;
  readonly stall?: () => Stall | null | Promise<Stall | null>;
  /** Returns whether the alarm CORRUPT refuses writes. */
  readonly isCorrupt?: () => boolean;
  /** Besides those that every process has. */
  readonly metrics: () => readonly Metric[];
  /** Serves a connection with gRPC. */
  readonly serve: (connection: ByteStream) => void;
  readonly pages?: Pages | undefined;
}

const STALLS: Readonly<Record<Stall, string>> = {
  disk: "a write to the disk hangs",
  commit: "no majority saves the writes",
};

const BEHIND = "this member has not caught up since its start";

type Answer = (query: URLSearchParams) => Response | Promise<Response>;

export function httpService({
  version,
  hosts,
  isEncrypted,
  hasLeader,
  isBehind,
  isOutOfSpace,
  isCorrupt,
  stall,
  metrics,
  serve,
  pages,
}: HttpServiceOptions): HttpHandler {
  const answers: Readonly<Record<string, Answer>> = {
    async "/health"(query) {
      if (isCorrupt?.() === true && !query.getAll("exclude").includes("CORRUPT")) {
        return Response.json({ health: "false", reason: "ALARM CORRUPT" }, { status: 503 });
      }
      if (isOutOfSpace?.() === true && !query.getAll("exclude").includes("NOSPACE")) {
        return Response.json({ health: "false", reason: "ALARM NOSPACE" }, { status: 503 });
      }
      // With `serializable`, the process only has to answer.
      const [isHealthy, stalled] =
        query.get("serializable") === "true" ? [true, null] : await Promise.all([hasLeader(), stall?.()]);
      if (stalled) {
        return Response.json({ health: "false", reason: `STALLED: ${STALLS[stalled]}` }, { status: 503 });
      }
      if (isHealthy && query.get("serializable") !== "true" && isBehind?.() === true) {
        return Response.json({ health: "false", reason: `BEHIND: ${BEHIND}` }, { status: 503 });
      }
      return Response.json(
        { health: String(isHealthy), reason: isHealthy ? "" : "RAFT NO LEADER" },
        { status: isHealthy ? 200 : 503 },
      );
    },
    "/livez": () => new Response("ok\n"),
    async "/readyz"(query) {
      if (isCorrupt?.() === true && !query.getAll("exclude").includes("data_corruption")) {
        return new Response("[-]data_corruption failed: alarm activated: CORRUPT\n", { status: 503 });
      }
      const [isReady, stalled] = await Promise.all([hasLeader(), stall?.()]);
      if (stalled) return new Response(`[-]write failed: ${STALLS[stalled]}\n`, { status: 503 });
      if (isReady && isBehind?.() === true) {
        return new Response(`[-]serializable_read failed: ${BEHIND}\n`, { status: 503 });
      }
      return isReady
        ? new Response("ok\n")
        : new Response("[-]linearizable_read failed: there is no leader\n", { status: 503 });
    },
    "/metrics": () => metricsResponse([...processMetrics(), ...metrics()]),
    "/version": () => Response.json({ version, etcdserver: ETCD_VERSION, etcdcluster: ETCD_VERSION }),
  };
  const gateway = jsonGateway(serve);
  return async (request) => {
    const refusal = otherSiteRefusal(request, hosts, isEncrypted);
    if (refusal !== null) return failure(new GrpcError(STATUS.permissionDenied, refusal));
    const { method, target } = request;
    if (/^\/v3(?:beta)?\//.test(target)) return gateway(request);
    const [path = "", query] = target.split("?", 2);
    const isRead = method === "GET" || method === "HEAD";
    // Every object has "constructor".
    const answer = isRead && Object.hasOwn(answers, path) ? answers[path] : undefined;
    // A thousand requests for /metrics in one turn stopped a leader for 3 s.
    if (answer === undefined || path === "/metrics") await ownTurn();
    if (request.exchange.destroyed) return new Response(null, { status: 499 });
    if (answer !== undefined) return answer(new URLSearchParams(query));
    return (isRead ? await pages?.(path) : null) ?? new Response(null, { status: 404 });
  };
}
