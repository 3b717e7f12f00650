/** What a kind of event is. No event knows which program it acts on. */
import type { Random } from "../../../../src/base/random.ts";
import type { Site } from "../run/site.ts";

/** How long a fault lasts, unless its event says otherwise. */
export const FAULT_MS = 5000;

export interface Occasion {
  /** The members that the event hits, in a random order. */
  readonly targets: readonly number[];
  /** The first of the targets. */
  readonly first: number;
  /** Gives both programs the same numbers. */
  readonly random: Random;
  /** The executable under test. */
  readonly program: string;
  readonly etcdutl: string;
  /** Declares the steps so far a preparation, and starts the client if it was stopped. */
  readonly beginMeasuring: () => void;
}

export interface Kind {
  /** The possible numbers of targets. Default: one, two and three. */
  readonly sizes?: readonly number[];
  /** The role of the only target. Default: random. */
  readonly target?: "leader" | "follower";
  readonly needs?: "tls" | "proxies" | "earlier release" | "etcdutl";
  /** Causes the event, and takes its faults back. */
  readonly run: (site: Site, occasion: Occasion) => Promise<void>;
}

export type Kinds = Readonly<Record<string, Kind>>;
