import { LeaderDesk } from "./leader-desk.ts";
import { QuestionRouting } from "./question-routing.ts";
import { WriteRouting, type RoutingParts } from "./write-routing.ts";

/** A member's way to the leader, and its side of that when it leads. It stops with the node. */
export interface Routing {
  readonly writes: Pick<WriteRouting, "write">;
  readonly questions: Pick<QuestionRouting, "ask">;
  readonly desk: LeaderDesk;
}

export function createRouting(parts: RoutingParts): Routing {
  const desk = new LeaderDesk(parts.node);
  return { writes: new WriteRouting(parts, desk), questions: new QuestionRouting(parts, desk), desk };
}
