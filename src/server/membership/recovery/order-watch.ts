/** What a running member does about orders. With a leader, it makes them void. Without one, it advises an order, or stops for one. */
import type { Node } from "../../../engine/node/node.ts";
import type { ServerProcess } from "../../options.ts";
import type { Place } from "../../lifecycle/facts/own-files.ts";
import type { PlatformView } from "../../lifecycle/model/platform.ts";
import type { Observer } from "../../lifecycle/facts/survey.ts";
import { presenceOf, takeCensus } from "./census.ts";
import { remedyText } from "../../lifecycle/advice.ts";
import { LEADERLESS_MS, noEffectText, readOrder, refuseOrder, type StandingOrder } from "./standing-order.ts";
import { objectionToOrder } from "../../lifecycle/model/verdict.ts";

const REPEAT_LOG_MS = 30_000;

export class OrderWatch {
  readonly #server: ServerProcess;
  readonly #observer: Observer;
  readonly #place: Place;
  readonly #node: Node;
  #ledAtMs: number;
  #logged = { text: "", atMs: -Infinity };

  constructor(server: ServerProcess, observer: Observer, place: Place, node: Node) {
    this.#server = server;
    this.#observer = observer;
    this.#place = place;
    this.#node = node;
    this.#ledAtMs = observer.clock.nowMs();
    server.incidents.recoveryAdvice = "";
  }

  /** Resolves to why the process must start again; null if it need not. Rejects with RaftKvError. */
  async round(view: PlatformView | null, clusterId: string): Promise<string | null> {
    const { autoJoin, clock } = this.#observer;
    const { leaderId, role } = this.#node.status();
    if (leaderId !== null) {
      this.#ledAtMs = clock.nowMs();
      this.#server.incidents.recoveryAdvice = "";
    }
    if (autoJoin.platform !== null && view === null) return null;
    const standing = await readOrder(this.#place, autoJoin, view, clusterId);
    if (leaderId === null) return this.#withoutLeader(standing, clusterId);
    this.#report(noEffectText(standing, standing.whyNot), Infinity);
    const refuses = standing.order !== null && (view === null || role === "leader");
    if (refuses && (await this.#node.read()).kind === "ready") await refuseOrder(this.#place, standing);
    return null;
  }

  async #withoutLeader(standing: StandingOrder, clusterId: string): Promise<string | null> {
    const { order, view, autoJoin } = standing;
    if (this.#observer.clock.nowMs() < this.#ledAtMs + LEADERLESS_MS) return null;
    const raft = this.#node.status();
    const status = {
      ...raft,
      term: raft.currentTerm,
      lastLogTerm: this.#node.termAt(raft.lastLogIndex) ?? 0,
    };
    const census = await takeCensus(
      this.#observer,
      view,
      clusterId,
      presenceOf(status, status.configuration),
    );
    if (this.#node.status().leaderId !== null) return null;
    const objection = order && objectionToOrder(order, census, view !== null);
    if (order !== null && objection === null) {
      const self = census.find(({ address }) => address === autoJoin.self.address);
      if (order.kind === "force" ? order.survivor === self?.name : view === null)
        return `it has the order ${standing.text}`;
      if (order.kind !== "force" && self?.ordinal === 0)
        this.#report(
          noEffectText(standing, "this member has files without data. Delete its volume"),
          REPEAT_LOG_MS,
        );
      return null;
    }
    const noEffect = noEffectText(standing, objection?.why ?? standing.whyNot);
    const advice = `${noEffect} ${remedyText(standing, clusterId, census)}`.trim();
    this.#server.incidents.recoveryAdvice = advice;
    this.#report(advice && `cluster ${clusterId} has no leader. ${advice}`, REPEAT_LOG_MS);
    return null;
  }

  #report(text: string, repeatMs: number): void {
    const atMs = this.#observer.clock.nowMs();
    if (text === this.#logged.text && atMs < this.#logged.atMs + repeatMs) return;
    this.#logged = { text, atMs };
    if (text !== "") this.#server.log.warn(text);
  }
}
