/** The one command that ends the wait of a cluster with --auto-join, and what it loses. */
import { quotedCommand, shellWord } from "../../client/health/command-text.ts";
import { NO_CLUSTER, orderText, survivorText, targetText, type Order } from "./model/order.ts";
import type { AutoJoin, PeerName, PlatformView } from "./model/platform.ts";
import type { Census } from "../membership/recovery/census.ts";
import { remedyFor, silentOf } from "./model/verdict.ts";

/** What an order is judged by, besides a census. */
export interface Setting {
  readonly autoJoin: AutoJoin;
  /** null: there is no platform. */
  readonly view: PlatformView | null;
  /** The last order that has met a leader; "": none. */
  readonly refused: string;
}

/** Returns "" if there is nothing to advise. */
export function remedyText(setting: Setting, clusterId: string, census: Census): string {
  const { autoJoin, view, refused } = setting;
  const remedy = remedyFor(clusterId, census, view?.wantedSize ?? Infinity, refused);
  const silent = silentOf(census).join(", ");
  if (remedy === null) return silent === "" ? "" : `There is no answer from ${silent}.`;
  if (remedy.kind === "scale") {
    const scale = kubectl(autoJoin.self, "scale statefulset", "", `--replicas=${remedy.size}`);
    return `The wanted size leaves voters out. Run ${scale}, which loses nothing.`;
  }
  if (remedy.kind === "force")
    return (
      "Bringing the other members back with their files loses nothing. " +
      (silent === "" ? "" : `There is no answer from ${silent}, which may still be running. `) +
      `If their files are lost for good, ${howToOrder(setting, remedy)} to go on with those of ${remedy.survivor}. ` +
      "That loses the history, and the acknowledged writes that only the others had. " +
      'An archive may have more: see "A lost majority" in the manual first.'
    );
  if (view === null)
    return `No member has usable files. To restore a backup, ${howToOrder(setting, remedy)} and --restore FILE.`;
  const anew = `To restore the source of ${view.order} instead, run ${kubectl(autoJoin.self, "delete configmap", "-cluster")}.`;
  return (
    "No wanted member has usable files. Bringing the volumes back, also those beyond the wanted size, loses nothing. " +
    `If they are lost for good, ${howToOrder(setting, remedy)} to restore this cluster's backup. That loses the history, and the writes ` +
    "after the backup. With :empty in place of :restore, the cluster begins without any data." +
    (view.order === `${NO_CLUSTER}:restore` ? ` ${anew}` : "")
  );
}

export function howToOrder({ autoJoin, view }: Setting, order: Order): string {
  if (view === null) {
    const survivor = order.kind === "force" ? ["--survivor", survivorText(order)] : [];
    return `start the members with ${quotedCommand("--replace-cluster", targetText(order), ...survivor)}`;
  }
  const value = `recover=${orderText(order)}`;
  if (view.upgradeCommand === "")
    return `run ${kubectl(autoJoin.self, "annotate statefulset", "", "--overwrite", `raftkv/${value}`)}`;
  const values = [`replicaCount=${view.wantedSize}`, value].map((each) => (view.valuesPrefix ?? "") + each);
  return `run "${view.upgradeCommand} --set ${shellWord(values.join())}"`;
}

/** The object has the name of the StatefulSet and `suffix`. A pod has the host name STATEFULSET-N.SERVICE.NAMESPACE.svc. */
function kubectl({ address }: PeerName, action: string, suffix: string, ...words: readonly string[]): string {
  const [pod = "", , namespace] = address.replace(/:\d+$/, "").split(".");
  const place = namespace === undefined ? [] : ["-n", namespace];
  return quotedCommand("kubectl", ...action.split(" "), pod.replace(/-?\d+$/, suffix), ...place, ...words);
}
