/** Turns a seed into a schedule. Consecutive seeds are dealt from shuffled decks of all kinds, so that each kind is equally frequent. */
import { requireDefined } from "../../../src/base/assert.ts";
import { Random } from "../../../src/base/random.ts";
import { CONNECTION_EVENTS } from "./events/connections.ts";
import type { Kind, Kinds } from "./events/kind.ts";
import { MACHINE_EVENTS } from "./events/machines.ts";
import { NAME_EVENTS } from "./events/names.ts";
import { OPERATOR_EVENTS } from "./events/operators.ts";
import { RUNBOOK_EVENTS } from "./events/runbooks.ts";

const EVENTS_PER_SCHEDULE = 2;
const KINDS: Kinds = {
  ...NAME_EVENTS,
  ...CONNECTION_EVENTS,
  ...MACHINE_EVENTS,
  ...OPERATOR_EVENTS,
  ...RUNBOOK_EVENTS,
};

export const KIND_NAMES: readonly string[] = Object.keys(KINDS);

export interface PlannedEvent {
  readonly kind: string;
  /** The targets: 0 is the leader when the event begins, and 1 and 2 are the followers. The programs may elect different members. */
  readonly roles: readonly number[];
  /** For the choices within the event. */
  readonly seed: number;
}

export interface Schedule {
  readonly seed: number;
  readonly tls: boolean;
  readonly events: readonly PlannedEvent[];
}

export function kindNamed(name: string): Kind {
  return requireDefined(KINDS[name], `${name} is a kind of event`);
}

/** Seeds begin at 1. Leaving kinds out changes nothing else. */
export function scheduleOf(seed: number, kinds: readonly string[] = KIND_NAMES): Schedule {
  const events = Array.from({ length: EVENTS_PER_SCHEDULE }, (_, at) =>
    eventAt((seed - 1) * EVENTS_PER_SCHEDULE + at),
  );
  const tls = seed % 2 === 0 || events.some(({ kind }) => kindNamed(kind).needs === "tls");
  return { seed, tls, events: events.filter(({ kind }) => kinds.includes(kind)) };
}

export function describeEvent({ kind, roles }: PlannedEvent): string {
  const targets = roles.includes(0)
    ? ["the leader", "the leader and a follower", "all"]
    : ["a follower", "both followers"];
  return `${kind} at ${targets[roles.length - 1]}`;
}

function eventAt(position: number): PlannedEvent {
  const deck = Math.floor(position / KIND_NAMES.length);
  const kind = requireDefined(
    new Random(deck, 1).shuffle(KIND_NAMES)[position % KIND_NAMES.length],
    "a deck has every kind",
  );
  const { sizes = [1, 2, 3], target } = kindNamed(kind);
  const random = new Random(position, 2);
  if (target !== undefined)
    return { kind, roles: [target === "leader" ? 0 : random.int(1, 2)], seed: position };
  // From deck to deck, a kind goes through its sizes, first with the leader and then without it.
  const turn = deck + KIND_NAMES.indexOf(kind);
  const firstRole = Math.floor(turn / sizes.length) % 2;
  const roles = [0, 1, 2].map((at) => (firstRole + at) % 3).slice(0, sizes[turn % sizes.length]);
  return { kind, roles: random.shuffle(roles), seed: position };
}
