/** The HTTP endpoints that every port serves, as in etcd: health probes, metrics, the version and the JSON gateway. */
import type { HttpHandler } from "../../net/grpc/http1/http1.ts";
import { droppedLogLineCount } from "../../base/observability/logger.ts";
import {
  counter,
  gauge,
  metricsResponse,
  collectProcessMetrics,
  type Metric,
} from "../../base/observability/metrics.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { sharedConnectionLimit } from "../../net/grpc/server/connection-limit.ts";
import { waitForEventLoopTurn } from "../../net/grpc/server/turn-queue.ts";
import { ETCD_VERSION } from "../etcd/header.ts";
import { jsonErrorResponse } from "./json-errors.ts";
import { jsonGateway } from "./json-gateway.ts";
import {
  corsHeaders,
  violatesHostWhitelist,
  EMPTY_SITE_ALLOWLIST,
  crossSiteRefusal,
  type SiteAllowlist,
} from "./other-sites.ts";
import {
  plainTextResponse,
  collectHealthProbeMetrics,
  healthEndpointHandlersByPath,
  type HealthEndpointHandler,
  type HealthSource,
} from "./probes.ts";

/** Returns the web page at a path, or null if there is none. */
export type WebPageHandler = (path: string) => Promise<Response | null>;

export interface HttpServiceOptions extends HealthSource {
  readonly version: string;
  /** The hosts on which this port listens. */
  readonly listenHosts: readonly string[];
  /** Whether the port requires TLS. Defaults to false. */
  readonly portRequiresTls?: boolean;
  readonly siteAllowlist?: SiteAllowlist;
  /** Returns the metrics to export in addition to the common process metrics. */
  readonly metrics: () => readonly Metric[];
  /** Attaches an in-memory connection of the JSON gateway to the gRPC server. */
  readonly serveGrpc: (connection: ByteStream) => void;
  readonly webPageHandler?: WebPageHandler | undefined;
  /** Whether etcd's JSON API is served under /v3/. Defaults to true. */
  readonly servesJson?: boolean;
}

const HOST_NOT_ALLOWED_MESSAGE = "the Host header is not in --host-whitelist: add it there, or use TLS\n";

export function httpService(options: HttpServiceOptions): HttpHandler {
  const { listenHosts, portRequiresTls, siteAllowlist = EMPTY_SITE_ALLOWLIST } = options;
  const route = createHttpRouter(options);
  return async (request) => {
    if (violatesHostWhitelist(request, siteAllowlist, portRequiresTls))
      return plainTextResponse(HOST_NOT_ALLOWED_MESSAGE, 421);
    const refusal = crossSiteRefusal(request, listenHosts, portRequiresTls, siteAllowlist);
    if (refusal !== null) return jsonErrorResponse(new GrpcError(STATUS.permissionDenied, refusal));
    // OPTIONS is a browser's CORS preflight request.
    const response = request.method === "OPTIONS" ? new Response(null) : await route(request);
    for (const [name, value] of corsHeaders(request, siteAllowlist)) response.headers.append(name, value);
    return response;
  };
}

function overloadMetrics(): readonly Metric[] {
  const { connectionCountWithoutOverflow, maxConnections, refusedConnectionCount } =
    sharedConnectionLimit.get();
  return [
    gauge("raftkv_connections", "The open connections of all ports.", connectionCountWithoutOverflow),
    gauge("raftkv_connections_limit", "The connections that all ports together serve.", maxConnections),
    counter(
      "raftkv_connections_refused_total",
      "Connections and calls refused at that limit.",
      refusedConnectionCount,
    ),
    counter(
      "raftkv_log_lines_dropped_total",
      "Log lines that their output did not take.",
      droppedLogLineCount(),
    ),
  ];
}

function createHttpRouter(options: HttpServiceOptions): HttpHandler {
  const { version, metrics, serveGrpc, webPageHandler, servesJson = true } = options;
  const versions = { version, etcdserver: ETCD_VERSION, etcdcluster: ETCD_VERSION, storage: ETCD_VERSION };
  const answers = new Map<string, HealthEndpointHandler>([
    ...healthEndpointHandlersByPath(options),
    [
      "/metrics",
      () =>
        metricsResponse([
          ...collectProcessMetrics(),
          ...overloadMetrics(),
          ...collectHealthProbeMetrics(),
          ...metrics(),
        ]),
    ],
    ["/version", () => Response.json(versions)],
  ]);
  const gateway = jsonGateway(serveGrpc);
  return async (request) => {
    const { method, target } = request;
    if (servesJson && /^\/v3(?:beta)?\//.test(target)) return gateway(request);
    const [path = "", query] = target.split("?", 2);
    const isRead = method === "GET" || method === "HEAD";
    const answer = answers.get(path);
    // Run each costly request in a separate event loop turn. A thousand /metrics requests in one turn would block a
    // leader for 3 s.
    if (answer === undefined || path === "/metrics") await waitForEventLoopTurn("page");
    if (request.responseEvents.destroyed) return new Response(null, { status: 499 });
    if (answer === undefined)
      return (isRead ? await webPageHandler?.(path) : null) ?? plainTextResponse("404 page not found\n", 404);
    return isRead
      ? answer(new URLSearchParams(query))
      : plainTextResponse("Method Not Allowed\n", 405, { allow: "GET" });
  };
}
