/**
 * Refuses client calls while a running member must not serve them. A failing readiness probe is not enough, because
 * clients can also address a member directly. Peers and health checks are still answered.
 */
import type { HealthSource } from "../api/http/probes.ts";
import type { AuthGuard } from "../auth/guard.ts";
import { DeferredCall } from "../net/grpc/server/held-call.ts";
import type { GrpcMethodImplementation } from "../net/grpc/server/server-call.ts";
import type { GrpcServerOptions } from "../net/grpc/server/server.ts";
import { methodPathsWhere } from "../net/methods.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";

const CLIENT_RPC_PATHS = methodPathsWhere(({ isNative, requiredPrivilege, service }) =>
  isNative ? requiredPrivilege !== "open" && requiredPrivilege !== "raft" : service !== "Health",
);

type PortKind = "peer" | "client";

interface ReasonToRefuseClients {
  readonly portKind: PortKind | "all";
  readonly why: string;
  readonly untilLifted: Promise<void>;
}

const rejectWithNoLeader: GrpcMethodImplementation = () => {
  throw etcdError("no leader");
};

export class ClientGate {
  /** Whether the readiness check may pass while this member is a learner. */
  allowsLearnerToReportReady = false;
  readonly #reasonsToRefuseClients = new Set<ReasonToRefuseClients>();
  #pendingDecisionOnDelayedCalls: Promise<boolean> | null = null;

  get isClosed(): boolean {
    return this.#reasonsToRefuseClients.size > 0;
  }

  /** Refuses client calls until the returned function is called. Health checks fail with the message `why`. */
  closeUntilReopened(why: string, ports: ReasonToRefuseClients["portKind"] = "all"): () => void {
    const { promise: ended, resolve } = Promise.withResolvers<void>();
    const closure = { portKind: ports, why, untilLifted: ended };
    this.#reasonsToRefuseClients.add(closure);
    return () => {
      this.#reasonsToRefuseClients.delete(closure);
      resolve();
    };
  }

  async waitUntilOpen(): Promise<void> {
    for (const { untilLifted } of this.#reasonsToRefuseClients) await untilLifted;
  }

  /**
   * Delays client calls until `ended` resolves, which must happen within seconds. The calls run if the result is true,
   * and are refused if it is false. Health checks are not delayed.
   */
  delayCallsUntil(ended: Promise<boolean>): void {
    this.#pendingDecisionOnDelayedCalls = ended.then((mayServe) => {
      if (mayServe) this.#pendingDecisionOnDelayedCalls = null;
      return mayServe;
    });
  }

  /**
   * Wraps a port's gRPC methods, so that `delayCallsUntil` can delay client calls. A delayed call is authorized again before
   * it runs.
   */
  wrapMethodsToWaitAtGate({ methods, authorize }: GrpcServerOptions): GrpcServerOptions["methods"] {
    const holding =
      (hold: Promise<boolean>, path: string, method: GrpcMethodImplementation): GrpcMethodImplementation =>
      (call) => {
        const held = new DeferredCall(call, () => {});
        const checked: GrpcMethodImplementation = () => {
          authorize?.(call, path);
          return method(call);
        };
        void hold.then((mayServe) => held.dispatchTo(mayServe ? checked : rejectWithNoLeader));
        return held;
      };
    return {
      get: (path) => {
        const method = methods.get(path);
        if (
          this.#pendingDecisionOnDelayedCalls === null ||
          method === undefined ||
          !CLIENT_RPC_PATHS.has(path)
        )
          return method;
        return holding(this.#pendingDecisionOnDelayedCalls, path, method);
      },
    };
  }

  /** Wraps a port's access check, so that client calls are refused while the gate is closed. */
  wrapGuardToRefuseWhileClosed(
    guard: Pick<AuthGuard, "authorizeUnlessDeferred">,
    kind: PortKind,
  ): Pick<AuthGuard, "authorizeUnlessDeferred"> {
    const applies = ({ portKind }: ReasonToRefuseClients): boolean => portKind === "all" || portKind === kind;
    return {
      authorizeUnlessDeferred: (call, path) => {
        // Use "no leader", because it tells clients that the call had no effect, so they try another member.
        if (
          this.isClosed &&
          CLIENT_RPC_PATHS.has(path) &&
          this.#reasonsToRefuseClients.values().some(applies)
        )
          throw etcdError("no leader");
        guard.authorizeUnlessDeferred(call, path);
      },
    };
  }

  /** Wraps a health source, so that it reports a failure while the gate is closed. */
  wrapHealthToFailWhileClosed(source: HealthSource): HealthSource {
    return {
      ...source,
      read: async () => this.#reasonsToRefuseClients.values().next().value?.why ?? source.read?.() ?? null,
      isLearner: () => !this.allowsLearnerToReportReady && source.isLearner?.() === true,
    };
  }
}
