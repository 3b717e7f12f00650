/** Validates the flags that belong to --auto-join, and sets the flags that it implies. */
import { UsageError } from "../../shared/result.ts";
import type { EtcdFlags } from "../flag-table.ts";
import { parseRecoveryOrder } from "../../../server/lifecycle/model/order.ts";

const WHY_FORCE_NEW_CLUSTER_IGNORED =
  "with --auto-join, every member that shares this setting would become a cluster of its own. " +
  "Use --replace-cluster ID@TERM:force:NAME: a member without a leader logs the value";

/** Validates the --auto-join flags, and returns them with the flags that they imply. Throws UsageError. */
export function withImpliedAutoJoinFlags(given: EtcdFlags): EtcdFlags {
  const flags = { ...given, "auto-join": given["auto-join"] || given["stateful-set"] !== null };
  const problem = peerFlagsError(flags) ?? recoveryFlagsError(flags);
  if (problem !== null) throw new UsageError(problem);
  return flags["auto-join"] ? { ...flags, "auto-rejoin": true, "force-new-cluster": false } : flags;
}

/** Returns the flags that --auto-join leaves without effect, and why. */
export function flagsIgnoredByAutoJoin(
  given: EtcdFlags,
): readonly (readonly [name: string, reason: string])[] {
  const chooses = "with --auto-join, a member finds out by itself whether it bootstraps, joins or rejoins";
  const rows = [
    [
      given["force-new-cluster"] && !recoveryOrderFromFlags(given).includes(":force:"),
      "force-new-cluster",
      WHY_FORCE_NEW_CLUSTER_IGNORED,
    ],
    [given["initial-cluster-state"] === "existing", "initial-cluster-state", chooses],
    [given.rejoin, "rejoin", chooses],
  ] as const;
  return rows.filter(([isGiven]) => isGiven).map(([, name, reason]) => [name, reason]);
}

/**
 * Builds the operator's order to replace a lost cluster, such as "ID:restore", from --replace-cluster, --survivor and
 * --restore. Returns "" if --replace-cluster is not given.
 */
export function recoveryOrderFromFlags({ "replace-cluster": cluster, survivor, restore }: EtcdFlags): string {
  if (cluster === null) return "";
  if (parseRecoveryOrder(cluster) !== null) return cluster;
  if (survivor !== null) return `${cluster}:force:${survivor}`;
  return `${cluster}:${restore === null ? "empty" : "restore"}`;
}

function peerFlagsError(flags: EtcdFlags): string | null {
  const { "initial-cluster": listed, "discovery-srv": domain, "stateful-set": statefulSet } = flags;
  const pattern = listed?.[0].pattern;
  if (!flags["auto-join"])
    return pattern === undefined ? null : "a pattern in --initial-cluster needs --auto-join";
  if (statefulSet !== null && pattern?.startsWith(`${statefulSet}-{n}=`) !== true) {
    const example = `${statefulSet}-{n}=https://${statefulSet}-{n}.SERVICE:2380`;
    return `--stateful-set needs a pattern with the names of its pods, such as --initial-cluster '${example}'`;
  }
  if ((listed === null) === (domain === null))
    return "--auto-join needs the peers in either --initial-cluster or --discovery-srv";
  return null;
}

function recoveryFlagsError(flags: EtcdFlags): string | null {
  const { "replace-cluster": cluster, survivor, restore } = flags;
  if (cluster === null) return survivor === null ? null : "--survivor needs --replace-cluster ID@TERM";
  if (!flags["auto-join"]) return "--replace-cluster needs --auto-join";
  if (survivor !== null && parseRecoveryOrder(cluster) !== null)
    return `--replace-cluster ${cluster} is a whole order: remove --survivor`;
  const kind = parseRecoveryOrder(recoveryOrderFromFlags(flags))?.kind;
  if (kind === "force" && restore !== null)
    return "a survivor and --restore exclude each other: the data comes from a member, or from a backup";
  if (kind === "empty" && restore !== null) return "the order :empty and --restore exclude each other";
  // `--replace-cluster ID:restore` needs a backup, or the new cluster would be empty. The backup normally comes from
  // --restore. In a StatefulSet, the first member can instead wait for `snapshot restore --to` to send one.
  if (kind === "restore" && restore === null && flags["stateful-set"] === null)
    return `--replace-cluster ${cluster} needs --restore FILE`;
  if (kind !== "force" && flags["force-new-cluster"])
    return "--force-new-cluster with --replace-cluster needs --survivor NAME";
  return null;
}
