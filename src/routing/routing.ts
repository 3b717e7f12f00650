import { ForwardHandler } from "./forward-handler.ts";
import { LeaderRequestRouting } from "./leader-request-routing.ts";
import { WriteRouting, type RoutingParts } from "./write-routing.ts";

/** A member's way to the leader, and its side of that when it leads. It stops with the node. */
export interface Routing {
  readonly writes: Pick<WriteRouting, "write">;
  readonly leaderRequests: Pick<LeaderRequestRouting, "ask">;
  readonly forwardHandler: ForwardHandler;
}

export function createRouting(parts: RoutingParts): Routing {
  const forwardHandler = new ForwardHandler(parts.node);
  return {
    writes: new WriteRouting(parts, forwardHandler),
    leaderRequests: new LeaderRequestRouting(parts, forwardHandler),
    forwardHandler,
  };
}
