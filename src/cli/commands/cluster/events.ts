import { setTimeout as sleep } from "node:timers/promises";
import { EventList, decodeEvents } from "../../../api/journal/event-list.ts";
import { droppedEventWarnings, eventsSince } from "../../../api/journal/journal-service.ts";
import { MAX_JOURNAL_BYTES } from "../../../api/journal/journal.ts";
import { mergeJournals } from "../../../api/journal/merge.ts";
import { readRecords } from "../../../api/journal/record-file.ts";
import { eventKindLevel } from "../../../base/observability/event-kinds.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { EVENTS_FILE, listServerIdsOnDisk, serverPaths } from "../../../engine/storage/server-files.ts";
import { nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import type { EventsReply, JournalEvent, JournalSource } from "../../../net/wire/wire.ts";
import { booleanFlag, option } from "../../shared/command.ts";
import { silentResult, successResult, UsageError } from "../../shared/result.ts";
import { directoryPathReader, revisionOrTimeReader } from "../../shared/values.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import { chooseAddress } from "../../shared/connection/chosen-address.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { formatZonedTime, localTimeZone } from "../../../backup/undo/past-point.ts";
import { printNotice, printText, coloured } from "../../shared/terminal.ts";

const EVENT_POLL_INTERVAL_MS = 1000;
const COLOUR_BY_LEVEL = { info: [], warn: "yellow", error: "red" } as const;

export const eventsCommand = defineClientCommand({
  name: "events",
  summary: "Show past elections, outages and changes, with their causes and authors",
  details:
    "Merges the journals of all members, and names those that it could not ask. It needs no majority, but a login with a password " +
    "does: then use --secret or a certificate. Only root sees authors and addresses. With --follow and --json, each event is one line.",
  options: {
    since: option(
      "TIME",
      revisionOrTimeReader,
      "Only events from then on, such as 12h, 03:00 or 2026-05-01. Without it, all that are kept",
    ),
    follow: booleanFlag("Go on, and print new events"),
    files: option(
      "DIRECTORY",
      directoryPathReader,
      "Read the journals in this state or data directory, and ask no member",
    ),
  },
  defaultTimeoutSeconds: 5,
  examples: ["events --since 12h", "events --follow --json", "events --files raft_state"],
  loginUnavailableAdvice:
    "Instead of --user, use --secret FILE on the machine of a member or a client certificate, or read the journals with --files DIRECTORY",
  usesEtcdctlVariables: ({ files }) => files === null,
  async run({ since, follow, files, json, addresses, timeout, dialer }) {
    if (since?.kind === "revision")
      throw new UsageError(`--since needs a time or a unit, such as ${since.revision}h`);
    const [sinceMs, zone] = [Math.max(0, since?.timeMs ?? 0), since?.zone ?? localTimeZone()];
    const read = async (): Promise<EventsReply> => {
      if (files !== null) return readJournalFiles(files, sinceMs);
      const address = await chooseAddress(addresses, timeout, dialer);
      using connection = new FrontendConnection(address, timeout, dialer);
      return await fetchClusterEvents(connection, sinceMs);
    };
    const reply = await read();
    if (follow) {
      return {
        kind: "job",
        async run(signal) {
          await followEvents(reply, read, { json, zone }, signal);
          return silentResult(0);
        },
      };
    }
    const { events, members, isRedacted } = reply;
    const lines = events.map((event) => eventLine(event, members, zone));
    return successResult(
      lines.join("\n") || "no events",
      { events: events.map((event) => eventJson(event, members, zone)), members, isRedacted },
      incompletenessWarnings(reply).join("\n") || null,
    );
  },
});

async function fetchClusterEvents(connection: FrontendConnection, sinceMs: number): Promise<EventsReply> {
  const reply = await connection.call(nativeRpcDescriptor("Journal", "Events"), { sinceMs });
  if (reply.members.some(({ error }) => error === "")) return reply;
  throw new RaftKvError(
    "unavailable",
    `${incompletenessWarnings(reply).join("; ")}. --files reads the journals of stopped members`,
  );
}

async function readJournalFiles(directory: string, sinceMs: number): Promise<EventsReply> {
  const fs = new OsFileSystem();
  const journals: (readonly JournalEvent[])[] = [];
  const members: JournalSource[] = [];
  for (const id of await listServerIdsOnDisk(fs, directory)) {
    const path = `${serverPaths(directory, id).directory}/${EVENTS_FILE}`;
    const found = await readRecords(fs, path, MAX_JOURNAL_BYTES).catch(raftKvErrorOrRethrow);
    if (found instanceof RaftKvError || !fs.exists(path)) {
      members.push({
        id,
        name: "",
        error: found instanceof RaftKvError ? found.message : `${path} does not exist`,
        warnings: [],
      });
      continue;
    }
    const events = eventsSince(new EventList(decodeEvents(found.records)).all(), sinceMs);
    const damage = found.isDamaged ? ["has a damaged journal, so events may be missing"] : [];
    journals.push(events);
    members.push({
      id,
      name: "",
      error: "",
      warnings: [...damage, ...droppedEventWarnings(events, sinceMs)],
    });
  }
  if (journals.length === 0)
    throw new RaftKvError("failedPrecondition", members[0]?.error ?? `${directory} has no files of a member`);
  return { events: mergeJournals(journals), members, isRedacted: false, nowMs: Date.now() };
}

/**
 * Polls for events, and prints those that it has not printed yet. Each poll asks for everything since --since, because
 * a member that was unreachable may return with events older than the last one printed.
 */
async function followEvents(
  first: EventsReply,
  read: () => Promise<EventsReply>,
  { json, zone }: { readonly json: boolean; readonly zone: string },
  signal: AbortSignal,
): Promise<void> {
  const printed = new Set<string>();
  let remarked: readonly string[] = [];
  for (let reply: EventsReply | RaftKvError = first; !signal.aborted;) {
    if (reply instanceof RaftKvError && reply.code === "permissionDenied") throw reply;
    const remarks =
      reply instanceof RaftKvError ? [`${reply.message}; trying again`] : incompletenessWarnings(reply);
    for (const remark of remarks) if (!remarked.includes(remark)) await printNotice(remark);
    remarked = remarks;
    const { events = [], members = [] } = reply instanceof RaftKvError ? {} : reply;
    for (const event of events.filter(({ id }) => !printed.has(id))) {
      printed.add(event.id);
      const line = json ? JSON.stringify(eventJson(event, members, zone)) : eventLine(event, members, zone);
      if (!(await printText(`${line}\n`))) return;
    }
    await sleep(EVENT_POLL_INTERVAL_MS, null, { signal }).catch(() => {});
    if (!signal.aborted) reply = await read().catch(raftKvErrorOrRethrow);
  }
}

function incompletenessWarnings({ members, isRedacted }: EventsReply): readonly string[] {
  const remarks = members.flatMap(({ id, error, warnings }) =>
    (error === "" ? warnings : [`could not be asked, so some of its events may be missing: ${error}`]).map(
      (text) => escapeUnprintable(`${memberLabel(id, members)} ${text}`),
    ),
  );
  return isRedacted
    ? [...remarks, "authors, addresses and names are left out: only root reads them"]
    : remarks;
}

function eventLine(event: JournalEvent, members: readonly JournalSource[], zone: string): string {
  const { timeMs, kind, member, text, user, address, repeats, lastMs } = event;
  const author = [
    ...(user === "" ? [] : ["by", JSON.stringify(user)]),
    ...(address === "" ? [] : ["from", address]),
  ];
  const parts = [
    ...(member === undefined ? [] : [memberLabel(member, members)]),
    text,
    ...(author.length === 0 ? [] : [`(${author.join(" ")})`]),
    ...(repeats === 0 ? [] : [`(${repeats + 1} times until ${formatZonedTime(lastMs, zone).slice(11, 19)})`]),
  ];
  return `${formatZonedTime(timeMs, zone)}  ${coloured(COLOUR_BY_LEVEL[eventKindLevel(kind)], escapeUnprintable(parts.join(" ")))}`;
}

function eventJson(event: JournalEvent, members: readonly JournalSource[], zone: string): object {
  const { id, timeMs, kind, member = null, text, cause, user, address, repeats, lastMs } = event;
  const { term, formerLeader = null, leaderlessMs = null } = event;
  return {
    id,
    time: formatZonedTime(timeMs, zone),
    timeMs,
    kind,
    level: eventKindLevel(kind),
    member,
    text: member === null ? text : `${memberLabel(member, members)} ${text}`,
    cause: cause || null,
    author: user === "" && address === "" ? null : { user: user || null, address },
    count: repeats + 1,
    ...(repeats > 0 && { lastTime: formatZonedTime(lastMs, zone) }),
    ...(kind === "elected" && { term, formerLeader, leaderlessMs }),
  };
}

function memberLabel(id: MemberId, members: readonly JournalSource[]): string {
  const name = members.find((member) => member.id === id)?.name ?? "";
  return name === "" || name === `server-${id}` ? `member ${id}` : `member ${id} (${name})`;
}
