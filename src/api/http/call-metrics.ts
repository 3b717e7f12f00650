import { counter, Histogram, type Metric, type Sample } from "../../base/observability/metrics.ts";
import type { Traffic } from "../../net/grpc/http2/stream.ts";
import type { ServerCall } from "../../net/grpc/server-call.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { PEER_METHODS } from "../rpc-server.ts";

/** The names of gRPC's statuses in the metrics of other servers. */
const CODES: ReadonlyMap<number, string> = new Map(
  Object.entries(STATUS).map(([name, status]) => {
    if (status === STATUS.ok) return [status, "OK"];
    if (status === STATUS.cancelled) return [status, "Canceled"];
    return [status, `${name.slice(0, 1).toUpperCase()}${name.slice(1)}`];
  }),
);

const TYPES: ReadonlyMap<string, string> = new Map([
  ["Watch", "bidi_stream"],
  ["LeaseKeepAlive", "bidi_stream"],
  ["Observe", "server_stream"],
  ["RangeStream", "server_stream"],
  ["Snapshot", "server_stream"],
]);

interface Calls {
  readonly labels: Readonly<Record<string, string>>;
  started: number;
  readonly ended: Map<number, number>;
  readonly duration: Histogram;
  readonly traffic: Traffic;
}

/** Counts the gRPC calls of a process. */
export class CallMetrics {
  readonly peerTraffic: Traffic = { sentBytes: 0, receivedBytes: 0 };
  readonly #clientTraffic: Traffic = { sentBytes: 0, receivedBytes: 0 };
  readonly #byPath = new Map<string, Calls>();

  /** Called when a call begins. Returns what to call when it has ended, with its status. */
  begin(path: string, call: ServerCall): (status: number) => void {
    const calls = this.#callsOf(path);
    calls.started += 1;
    call.countIn(calls.traffic);
    const observe = calls.duration.start();
    return (status) => {
      calls.ended.set(status, (calls.ended.get(status) ?? 0) + 1);
      observe();
    };
  }

  read(): readonly Metric[] {
    const all = [...this.#byPath.values()];
    const ended = all.flatMap(({ labels, ended }) =>
      Array.from(ended, ([status, value]): Sample => {
        return { labels: { ...labels, grpc_code: CODES.get(status) ?? String(status) }, value };
      }),
    );
    const { sentBytes, receivedBytes } = this.#clientTraffic;
    return [
      counter("etcd_network_client_grpc_sent_bytes_total", "Bytes to clients.", sentBytes),
      counter("etcd_network_client_grpc_received_bytes_total", "Bytes from clients.", receivedBytes),
      {
        name: "grpc_server_started_total",
        help: "Calls that have begun.",
        type: "counter",
        samples: all.map(({ labels, started }) => ({ labels, value: started })),
      },
      {
        name: "grpc_server_handled_total",
        help: "Calls that have ended.",
        type: "counter",
        samples: ended,
      },
      {
        name: "grpc_server_handling_seconds",
        help: "How long calls took.",
        type: "histogram",
        samples: all.map(({ labels, duration }) => ({ labels, value: duration })),
      },
    ];
  }

  #callsOf(path: string): Calls {
    let calls = this.#byPath.get(path);
    if (calls === undefined) {
      const [, service = "", method = ""] = path.split("/");
      const labels = { grpc_type: TYPES.get(method) ?? "unary", grpc_service: service, grpc_method: method };
      const traffic = PEER_METHODS.has(method) ? this.peerTraffic : this.#clientTraffic;
      // Dashboards subtract the ended streams from the started ones, and show nothing if one of the series is missing.
      const ended = new Map([[STATUS.ok, 0]]);
      calls = { labels, started: 0, ended, duration: new Histogram(), traffic };
      this.#byPath.set(path, calls);
    }
    return calls;
  }
}
