import { ForwardHandler } from "./forward-handler.ts";
import { LeaderRequestRouting } from "./leader-request-routing.ts";
import { WriteRouting, type RoutingDependencies } from "./write-routing.ts";

/** Routes a member's requests to the leader, and serves routed requests while it leads. Stops with the Raft node. */
export interface Routing {
  readonly writes: Pick<WriteRouting, "write">;
  readonly leaderRequests: Pick<LeaderRequestRouting, "ask">;
  readonly forwardHandler: ForwardHandler;
}

export function createRouting(parts: RoutingDependencies): Routing {
  const forwardHandler = new ForwardHandler(parts.node);
  return {
    writes: new WriteRouting(parts, forwardHandler),
    leaderRequests: new LeaderRequestRouting(parts, forwardHandler),
    forwardHandler,
  };
}
