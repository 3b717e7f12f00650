/** The options --at and --from, with which commands read an earlier revision or a backup archive. */
import { ClusterHistorySource, MAX_PAGE_BYTES } from "../../../backup/undo/cluster-history-source.ts";
import {
  resolvePastPoint,
  newestRevision,
  revisionText,
  type ResolvedRevision,
  type RevisionHistorySource,
} from "../../../backup/undo/history-source.ts";
import {
  formatZonedTime,
  REVISION_OR_TIME_SYNTAX,
  type RevisionOrTime,
} from "../../../backup/undo/past-point.ts";
import { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { HistoryClient } from "../../../client/commands/history.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { Dialer } from "../../../net/dialer.ts";
import {
  ARCHIVE_OPTIONS,
  archiveLocationReader,
  FROM_CLUSTER_OPTION,
} from "../../shared/archive/archive-options.ts";
import { option, type ValuesOf } from "../../shared/command.ts";
import { UsageError } from "../../shared/result.ts";
import { printNotice } from "../../shared/terminal.ts";
import { revisionOrTimeReader } from "../../shared/values.ts";
import type { ArchivedHistoryChooser } from "./past-archive.ts";

export const FROM_ARCHIVE_OPTIONS = {
  from: option(
    "ARCHIVE",
    archiveLocationReader,
    "Read the past from this continuous backup: a directory, or s3://BUCKET/PREFIX",
  ),
  "from-cluster": FROM_CLUSTER_OPTION,
  ...ARCHIVE_OPTIONS,
};

export const POINT_IN_TIME_OPTIONS = {
  at: option(
    "REVISION|TIME",
    revisionOrTimeReader,
    `Read the keys as they were then: ${REVISION_OR_TIME_SYNTAX}`,
  ),
  ...FROM_ARCHIVE_OPTIONS,
};

type FromArchiveFlagValues = ValuesOf<typeof FROM_ARCHIVE_OPTIONS>;

export interface ConnectionSettings {
  readonly addresses: readonly string[];
  readonly timeout: number;
  readonly dialer: Dialer;
}

/** Creates the clients for reading a cluster's history. They connect at their first call, and `cleanup` closes them. */
export function openClusterHistory(
  { addresses, timeout, dialer }: ConnectionSettings,
  cleanup: AsyncDisposableStack,
): { readonly etcd: EtcdClient; readonly cluster: RevisionHistorySource } {
  const etcd = cleanup.use(new EtcdClient(addresses, timeout, dialer));
  const pager = cleanup.use(new EtcdClient(addresses, timeout, dialer, MAX_PAGE_BYTES));
  const history = cleanup.use(new HistoryClient(addresses, timeout, dialer));
  return { etcd, cluster: new ClusterHistorySource(etcd, history, pager) };
}

/** Opens the archive that --from names, or resolves to null without --from. `choose` is that of `openArchivedHistory`. */
export async function openArchiveIfGiven(
  values: FromArchiveFlagValues,
  point: RevisionOrTime | null,
  cleanup: AsyncDisposableStack,
  choose: ArchivedHistoryChooser | null,
  signal?: AbortSignal,
): Promise<RevisionHistorySource | null> {
  if (values.from === null) {
    if (values["from-cluster"] !== null) throw new UsageError("--from-cluster needs --from ARCHIVE");
    return null;
  }
  // Reading an archive needs the whole store, which would slow down the start of every command.
  const { openArchivedHistory } = await import("./past-archive.ts");
  return openArchivedHistory(values.from, values, point, cleanup, choose, signal);
}

/**
 * Opens the archive that --from names, or else the running cluster. If the archive holds several clusters, opens the
 * one that matches --from-cluster, if given, and whose history covers `point`. A null `point` means the latest state.
 */
export async function openHistorySource(
  values: ConnectionSettings & FromArchiveFlagValues,
  point: RevisionOrTime | null,
  cleanup: AsyncDisposableStack,
  signal?: AbortSignal,
): Promise<RevisionHistorySource> {
  return (
    (await openArchiveIfGiven(values, point, cleanup, null, signal)) ??
    openClusterHistory(values, cleanup).cluster
  );
}

/** The data source and the revision that --from and --at select. */
export interface PointInTimeSource {
  readonly historySource: RevisionHistorySource;
  /** The revision to read; null for the cluster's current keys. */
  readonly revision: Revision | null;
  /** Extra fields for the --json output. */
  readonly extraJsonFields: { readonly at?: object };
}

/** Finds the revision that --at means, and reports it on stderr. Without --at, an archive is read at its newest revision. */
export async function openPointInTimeSource(
  values: ConnectionSettings & ValuesOf<typeof POINT_IN_TIME_OPTIONS>,
  cleanup: AsyncDisposableStack,
  signal?: AbortSignal,
): Promise<PointInTimeSource> {
  const past = await openHistorySource(values, values.at, cleanup, signal);
  if (values.at === null && past.kind === "cluster")
    return { historySource: past, revision: null, extraJsonFields: {} };
  const found = await resolvePastPoint(
    past,
    values.at ?? { kind: "revision", revision: await newestRevision(past) },
  );
  await printNotice(describeRevisionAndTime(found));
  return {
    historySource: past,
    revision: found.revision,
    extraJsonFields: { at: revisionAndTimeToJson(found) },
  };
}

/** Describes the revision that was read, and its time, for the user. */
export function describeRevisionAndTime(point: ResolvedRevision): string {
  const { requestedTimeMs, zone } = point;
  if (requestedTimeMs !== null)
    return `${formatZonedTime(requestedTimeMs, zone)} (time zone ${zone}) is ${revisionText(point)}`;
  return `at ${revisionText(point)}${point.timeMs === null ? "" : ` (time zone ${zone})`}`;
}

export function revisionAndTimeToJson({ revision, timeMs, requestedTimeMs, zone }: ResolvedRevision): object {
  const text = (ms: number | null): string | null => (ms === null ? null : formatZonedTime(ms, zone));
  return { revision, time: text(timeMs), asked: text(requestedTimeMs), zone };
}
