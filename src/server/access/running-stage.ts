import type { Stage } from "../../auth/admit.ts";
import type { UserAuthView } from "../../auth/guard.ts";
import type { MemberComponents } from "../options.ts";

/** The stage of a member that has opened its files. A member without files has that of lifecycle/steps/new-server.ts. */
export class RunningStage implements Stage {
  isFetchingUsers = true;
  readonly #member: MemberComponents;
  readonly #users: UserAuthView;

  constructor(member: MemberComponents, users: UserAuthView) {
    this.#member = member;
    this.#users = users;
  }

  /** Ends the first fetch of the users when `isFetched` resolves. It is false if the member has stopped first. */
  async holdClientsUntil(isFetched: Promise<boolean>): Promise<void> {
    if (!(await isFetched)) this.#member.clientRefusals.refuseUntilLifted("this member is stopping");
    this.isFetchingUsers = false;
    this.#member.listeningPorts.retryQueuedCalls();
  }

  get phase(): Stage["phase"] {
    return this.#member.listeningPorts.isQueueingCalls ? "starting" : "serving";
  }

  get refusesClients(): Stage["refusesClients"] {
    return this.#member.clientRefusals.scope;
  }

  get isAuthEnabled(): boolean {
    return this.#users.isEnabled;
  }

  get isAlone(): boolean {
    const members = this.#member.expectedPeers.listed();
    return members.length === 1 && members[0]?.id === this.#member.options.id;
  }
}
