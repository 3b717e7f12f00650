/**
 * A recovery order is an operator's instruction to replace a cluster that cannot elect a leader (rule B9):
 *
 *   ID[@TERM]:force:SURVIVOR[:LOST+LOST[+@TAG]]   go on with the files of the member SURVIVOR
 *   ID[@TERM]:restore                             begin with a backup
 *   ID[@TERM]:empty                               begin without data
 *
 * A recovery waits until every member has reported what files it has, except for the members listed as LOST. For
 * example, `c1@7:force:kv-0:kv-1+kv-2` replaces cluster c1 with the files of kv-0 without waiting for kv-1 and kv-2,
 * unless c1 has had a leader after term 7. The syntax avoids commas, because `helm --set` splits values at them.
 *
 * TAG names the survivor's process at the time when the order was printed. A survivor that has come from a snapshot of
 * its disk repeats a TERM, but no TAG, so its order differs from one that was cancelled.
 */

/** Stands for the cluster id when there is no cluster yet. The order `none:restore` creates the first cluster from a backup. */
export const NO_CLUSTER_ID = "none";
export const RECOVERY_ORDER_SYNTAX =
  "ID[@TERM]:force:SURVIVOR[:LOST+LOST], ID[@TERM]:restore or ID[@TERM]:empty";

const TAG_LENGTH = 8;
const RECOVERY_ORDER_PATTERN = /^([^:@\s]+)(?:@(\d{1,15}))?:(?:(restore|empty)|force:([^:]+)(?::([^:]+))?)$/;

export interface RecoveryOrderPreconditions {
  readonly clusterId: string;
  /** The last term in which the order is valid: a leader of a later term invalidates it. */
  readonly lastValidTerm: number | null;
}

export interface OrderToForceNewCluster extends RecoveryOrderPreconditions {
  readonly kind: "force";
  readonly survivorName: string;
  readonly lostMemberNames: readonly string[];
  readonly tag?: string | undefined;
}

export type RecoveryOrder =
  OrderToForceNewCluster | (RecoveryOrderPreconditions & { readonly kind: "restore" | "empty" });

/** Parses a recovery order. Returns null if the syntax is wrong. */
export function parseRecoveryOrder(text: string): RecoveryOrder | null {
  const [, clusterId, term, kind, survivor = "", lost] = RECOVERY_ORDER_PATTERN.exec(text) ?? [];
  if (clusterId === undefined) return null;
  const target = { clusterId, lastValidTerm: term === undefined ? null : Number(term) };
  if (kind === "restore" || kind === "empty") return { ...target, kind };
  const [names, tag] = lost?.split("+@") ?? [];
  return { ...target, kind: "force", survivorName: survivor, lostMemberNames: names?.split("+") ?? [], tag };
}

/** Returns the TAG of the orders whose survivor runs as this process. */
export function recoveryOrderTagOf(processId: string): string {
  return processId.slice(0, TAG_LENGTH);
}

export function formatRecoveryOrder(order: RecoveryOrder): string {
  const target = order.lastValidTerm === null ? order.clusterId : `${order.clusterId}@${order.lastValidTerm}`;
  if (order.kind !== "force") return `${target}:${order.kind}`;
  const force = `${target}:force:${order.survivorName}`;
  if (order.lostMemberNames.length === 0) return force;
  return `${force}:${order.lostMemberNames.join("+")}${order.tag === undefined ? "" : `+@${order.tag}`}`;
}

/**
 * Returns the lowest TERM that a new recovery order (`ID@TERM:...`) may have. `refused` is the last invalidated order.
 * For example, if `refused` is `c1@7:restore`, a new order for cluster c1 needs at least `@8`.
 */
export function minTermForNextRecoveryOrder(clusterId: string, refused: string): number {
  const order = parseRecoveryOrder(refused);
  return order?.clusterId === clusterId ? (order.lastValidTerm ?? 0) + 1 : 0;
}

export function isRecoveryOrderInvalidated(
  { clusterId, lastValidTerm }: RecoveryOrderPreconditions,
  refused: string,
): boolean {
  return (lastValidTerm ?? 0) < minTermForNextRecoveryOrder(clusterId, refused);
}
