/**
 * A recovery order is an operator's instruction to replace a cluster that cannot elect a leader (rule B9):
 *
 *   ID[@TERM]:force:SURVIVOR[:LOST+LOST]   go on with the files of one member. LOST are members that need not answer
 *   ID[@TERM]:restore                      begin with a backup
 *   ID[@TERM]:empty                        begin without data
 *
 * For example, `c1@7:force:kv-0:kv-1+kv-2` replaces cluster c1 with the files of kv-0, unless c1 has had a leader after
 * term 7. An order has no comma, at which `helm --set` would split it.
 */

/** The cluster id in a recovery order for an installation that has never had a cluster. */
export const NO_CLUSTER_ID = "none";
export const ORDER_SYNTAX = "ID[@TERM]:force:SURVIVOR[:LOST+LOST], ID[@TERM]:restore or ID[@TERM]:empty";

const ORDER = /^([^:@\s]+)(?:@(\d{1,15}))?:(?:(restore|empty)|force:([^:]+)(?::([^:]+))?)$/;

export interface OrderTarget {
  readonly clusterId: string;
  /** The last term in which the order is valid: a leader of a later term invalidates it. */
  readonly term: number | null;
}

export interface ForceOrder extends OrderTarget {
  readonly kind: "force";
  readonly survivor: string;
  readonly lost: readonly string[];
}

export type RecoveryOrder = ForceOrder | (OrderTarget & { readonly kind: "restore" | "empty" });

/** Parses a recovery order. Returns null if the syntax is wrong. */
export function parseOrder(text: string): RecoveryOrder | null {
  const [, clusterId, term, kind, survivor = "", lost] = ORDER.exec(text) ?? [];
  if (clusterId === undefined) return null;
  const target = { clusterId, term: term === undefined ? null : Number(term) };
  if (kind === "restore" || kind === "empty") return { ...target, kind };
  return { ...target, kind: "force", survivor, lost: lost?.split("+") ?? [] };
}

export function orderText(order: RecoveryOrder): string {
  const target = order.term === null ? order.clusterId : `${order.clusterId}@${order.term}`;
  if (order.kind !== "force") return `${target}:${order.kind}`;
  return `${target}:force:${order.survivor}${order.lost.length === 0 ? "" : `:${order.lost.join("+")}`}`;
}

/** Returns the lowest term that a recovery order may name, after the order `refused` was invalidated. */
export function firstValidTerm(clusterId: string, refused: string): number {
  const order = parseOrder(refused);
  return order?.clusterId === clusterId ? (order.term ?? 0) + 1 : 0;
}

export function isOrderInvalidated({ clusterId, term }: OrderTarget, refused: string): boolean {
  return (term ?? 0) < firstValidTerm(clusterId, refused);
}
