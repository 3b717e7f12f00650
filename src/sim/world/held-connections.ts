/**
 * Simulates the idle connection that each follower keeps open to detect its leader's crash (`Transport.connectToDetectPeerExit`). When the
 * leader's process exits, the connection closes and new ones are refused. After a power loss or a cut link, the
 * follower normally sees nothing. Some cut links reject connections, as a firewall does, and so look like a crash.
 */
import type { DisconnectReason } from "../../engine/node/transport.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { SimEnvironment } from "../environment.ts";
import type { SimProcess } from "./process.ts";

/** The probability that a cut link rejects connections instead of dropping packets silently. */
const FIREWALL_REJECT_CHANCE = 0.5;
const CONNECT_TIMEOUT_US = 1_000_000;

interface NetworkView {
  readonly isRunning: (id: MemberId) => boolean;
  readonly isLinkUp: (from: MemberId, to: MemberId) => boolean;
  readonly randomLatencyUs: () => number;
}

interface IdleConnection {
  readonly from: MemberId;
  readonly to: MemberId;
  readonly closeAfterDelay: (end: DisconnectReason, delayUs: number) => void;
}

export class SimIdleConnections {
  readonly #environment: Pick<SimEnvironment, "timeline" | "random">;
  readonly #network: NetworkView;
  readonly #openConnections = new Set<IdleConnection>();
  readonly #poweredOffServers = new Set<MemberId>();
  /** The cut links that actively reject connections, as "from>to". */
  readonly #linksRefusingConnections = new Set<string>();

  constructor(environment: Pick<SimEnvironment, "timeline" | "random">, links: NetworkView) {
    this.#environment = environment;
    this.#network = links;
  }

  open(
    from: MemberId,
    process: SimProcess,
    to: MemberId,
    onEnd: (end: DisconnectReason) => void,
  ): () => void {
    let isCancelled = false;
    const held: IdleConnection = {
      from,
      to,
      closeAfterDelay: (end, delayUs) => {
        this.#openConnections.delete(held);
        process.scheduleIoCallback(delayUs, () => {
          if (!isCancelled) onEnd(end);
        });
      },
    };
    if (this.#linksRefusingConnections.has(`${from}>${to}`))
      held.closeAfterDelay("refused", this.#network.randomLatencyUs());
    else if (!this.#isReachable(held)) held.closeAfterDelay("failed", CONNECT_TIMEOUT_US);
    else if (this.#network.isRunning(to)) this.#openConnections.add(held);
    else held.closeAfterDelay("refused", this.#network.randomLatencyUs());
    return () => {
      isCancelled = true;
      this.#openConnections.delete(held);
    };
  }

  /** Marks the server as powered on, and resets any connections to it that were left open by a power loss. */
  onProcessStarted(id: MemberId): void {
    this.#poweredOffServers.delete(id);
    this.#closeMatching((held) => held.to === id && this.#isReachable(held));
  }

  onProcessEnded(id: MemberId): void {
    for (const held of this.#openConnections) if (held.from === id) this.#openConnections.delete(held);
    // Defer closing the connections, because `onPowerLost` may be called next. A machine that has lost power cannot
    // close them.
    this.#environment.timeline.schedule(0, () =>
      this.#closeMatching((held) => held.to === id && this.#isReachable(held)),
    );
  }

  onPowerLost(id: MemberId): void {
    this.#poweredOffServers.add(id);
  }

  maybeRefuseConnectionsOnLink(from: MemberId, to: MemberId): void {
    if (!this.#environment.random.chance(FIREWALL_REJECT_CHANCE)) return;
    this.#linksRefusingConnections.add(`${from}>${to}`);
    this.#closeMatching((held) => held.from === from && held.to === to);
  }

  heal(): void {
    this.#linksRefusingConnections.clear();
  }

  #isReachable({ from, to }: IdleConnection): boolean {
    return (
      !this.#poweredOffServers.has(to) && this.#network.isLinkUp(from, to) && this.#network.isLinkUp(to, from)
    );
  }

  #closeMatching(isAffected: (held: IdleConnection) => boolean): void {
    for (const held of this.#openConnections)
      if (isAffected(held)) held.closeAfterDelay("closed", this.#network.randomLatencyUs());
  }
}
