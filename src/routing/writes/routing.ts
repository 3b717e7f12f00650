import { ForwardHandler } from "./forward-handler.ts";
import { LeaderOnlyRequestRouting } from "./leader-request-routing.ts";
import { WriteRouting, type RoutingDependencies } from "./write-routing.ts";

/** Routes a member's requests to the leader, and serves routed requests while it leads. Stops with the Raft node. */
export interface Routing {
  readonly writeRouting: Pick<WriteRouting, "write">;
  readonly leaderOnlyRequestRouting: Pick<LeaderOnlyRequestRouting, "askLeader">;
  readonly forwardHandler: ForwardHandler;
}

export function createRouting(parts: RoutingDependencies): Routing {
  const forwardHandler = new ForwardHandler(parts.node);
  return {
    writeRouting: new WriteRouting(parts, forwardHandler),
    leaderOnlyRequestRouting: new LeaderOnlyRequestRouting(parts, forwardHandler),
    forwardHandler,
  };
}
