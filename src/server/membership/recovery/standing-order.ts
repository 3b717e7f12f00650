/** Reads the order that a member has, and keeps one that has met a leader from ever acting (B9). */
import { isRefused, NO_CLUSTER, ORDER_SYNTAX, parseOrder, type Order } from "../../lifecycle/model/order.ts";
import { replaceFile } from "../../../engine/storage/fs/durable-files.ts";
import type { Place } from "../../lifecycle/facts/own-files.ts";
import type { AutoJoin, PlatformView } from "../../lifecycle/model/platform.ts";
import type { Setting } from "../../lifecycle/advice.ts";
import { VOID } from "../../lifecycle/model/verdict.ts";

/** Without a platform, it takes the place of `ClusterRecord.refused`. */
const REFUSED_FILE = "raftkv-refused-order";
/** An election takes less. */
export const LEADERLESS_MS = 5000;

export interface StandingOrder extends Setting {
  /** "": there is none. */
  readonly text: string;
  /** null: there is none, or it cannot act on this cluster. */
  readonly order: Order | null;
  /** Why `text` cannot act; otherwise "". */
  readonly whyNot: string;
}

/** `clusterId` is NO_CLUSTER in a new installation. Rejects with RaftKvError "io". */
export async function readOrder(
  { fs, stateDirectory }: Place,
  autoJoin: AutoJoin,
  view: PlatformView | null,
  clusterId: string,
): Promise<StandingOrder> {
  const path = `${stateDirectory}/${REFUSED_FILE}`;
  const saved = view === null && fs.exists(path) ? await fs.readFile(path) : null;
  const refused = view?.record?.refused ?? Buffer.from(saved ?? []).toString();
  const text = view?.order || autoJoin.order;
  const order = parseOrder(text);
  const whyNot = text === "" ? "" : whyNotOf(order, clusterId, refused);
  return { autoJoin, view, refused, text, order: whyNot === "" ? order : null, whyNot };
}

function whyNotOf(order: Order | null, clusterId: string, refused: string): string {
  if (order === null) return `it must be ${ORDER_SYNTAX}`;
  if (order.clusterId !== clusterId)
    return clusterId === NO_CLUSTER ? "no cluster is recorded" : `the cluster is ${clusterId} now`;
  return isRefused(order, refused) ? VOID : "";
}

/** The next `readOrder` tells whether it has worked. Rejects with RaftKvError. */
export async function refuseOrder(
  { fs, stateDirectory }: Place,
  { autoJoin, view, text }: StandingOrder,
): Promise<void> {
  if (view === null) return replaceFile(fs, `${stateDirectory}/${REFUSED_FILE}`, Buffer.from(text));
  if (view.record !== null) await autoJoin.platform?.swap(view.record, { ...view.record, refused: text });
}

/** Returns a sentence; "" if there is no order, or it can act. */
export function noEffectText({ text, view }: StandingOrder, why: string): string {
  if (view?.record?.replaced.includes(parseOrder(text)?.clusterId ?? "") === true)
    return `The order ${text} has been carried out, and does not act again.`;
  return why === "" ? "" : `The order ${text} has no effect: ${why}.`;
}
