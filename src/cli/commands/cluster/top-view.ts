/** Formats the output of `raftkv top` as tables or JSON. */
import type { ClientLoad, LoadFigures, MemberLoad, PrefixLoad, TopReply } from "../../../net/wire/wire.ts";
import { formatZonedTime } from "../../../backup/undo/past-point.ts";
import { keyToJson, keyToText } from "../../shared/keys.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { formatCompactNumber, formatDuration } from "../../../base/format.ts";

/** The terminal's size. Infinity means unlimited. */
export interface TerminalSize {
  readonly columns: number;
  readonly rows: number;
}

interface LoadRow {
  readonly name: string;
  readonly load: LoadFigures;
  readonly exampleCall?: string;
}

interface Column {
  readonly heading: string;
  /** In a narrow terminal, columns that show only zeros are dropped first, and then those with the highest `dispensability`. */
  readonly dispensability: number;
  readonly formatCell: (load: LoadFigures, reply: TopReply) => string;
}

const perSecondFormatter =
  (field: Exclude<keyof LoadFigures, "isEstimate">, unit = ""): Column["formatCell"] =>
  (load, { windowMs }) =>
    `${formatFigure((1000 * load[field]) / windowMs)}${unit}`;

const COLUMNS: readonly Column[] = [
  { heading: "LOAD", dispensability: 0, formatCell: loadShareText },
  { heading: "CALLS", dispensability: 1, formatCell: perSecondFormatter("calls") },
  { heading: "WRITES", dispensability: 3, formatCell: perSecondFormatter("writes") },
  { heading: "EVENTS", dispensability: 9, formatCell: perSecondFormatter("events") },
  { heading: "IN", dispensability: 5, formatCell: perSecondFormatter("bytesIn", "B") },
  { heading: "OUT", dispensability: 4, formatCell: perSecondFormatter("bytesOut", "B") },
  {
    heading: "TIME",
    dispensability: 7,
    formatCell: ({ timeUs }, { windowMs }) => formatDuration(timeUs / windowMs),
  },
  { heading: "ERRORS", dispensability: 2, formatCell: perSecondFormatter("errors") },
  { heading: "WATCHES", dispensability: 8, formatCell: ({ watches }) => formatFigure(watches) },
  {
    heading: "LAGGING",
    dispensability: 6,
    formatCell: ({ laggingWatches }) => formatFigure(laggingWatches),
  },
];

/**
 * The widths reserved for a row's name, and for the example of a client's calls, such as "Range" and a key. In a narrow
 * terminal, numeric columns are dropped to make room for both.
 */
const WIDTH_RESERVED_FOR_ROW_NAME = 26;
const WIDTH_RESERVED_FOR_TYPICAL_CALL = 18;
/** In a narrow terminal, this many numeric columns take priority over the example call, but not over the row's name. */
const PREFERRED_MIN_NUMERIC_COLUMNS = 4;
const MAX_HOST_ROWS = 5;

export function formatTopTables(reply: TopReply, screen: TerminalSize, zone: string = "UTC"): string {
  const { total, windowMs, members, clients, hosts, prefixes } = reply;
  const missing = members.filter(({ error }) => error !== "");
  const hasEstimates = [...clients, ...prefixes].some(({ load }) => load.isEstimate);
  const partial = members.filter((member) => (member.windowMs ?? windowMs) < 0.9 * windowMs);
  const head = [
    ...(reply.atMs === undefined
      ? []
      : [`The minute from ${formatZonedTime(reply.atMs, zone).replace(".000", "")}`]),
    `${members.length - missing.length} of ${members.length} members, per second over ${(windowMs / 1000).toFixed(1)} s` +
      (hasEstimates ? ", ~ marks estimates" : ""),
    ...missing.map((member) => escapeUnprintable(`missing: ${memberName(member)}: ${member.error}`)),
    ...partial.map((member) =>
      escapeUnprintable(
        `partial: ${memberName(member)} has recorded ${formatDuration(member.windowMs ?? 0)}`,
      ),
    ),
  ];
  // Show the table of hosts only if it differs from the table of clients, as when one host has several connections.
  const hasHosts = hosts.some(({ load }, at) => load.cost !== clients[at]?.load.cost);
  const hostRows = hasHosts
    ? hosts.slice(0, Math.max(0, Math.min(MAX_HOST_ROWS, (screen.rows - 12) / 4)))
    : [];
  const free = screen.rows - head.length - 5 - (hostRows.length === 0 ? 0 : hostRows.length + 2);
  const count = Math.max(1, Math.floor(free / 2));
  const tables: readonly (readonly [string, readonly LoadRow[]])[] = [
    ["CLIENT", [...clients.slice(0, count).map(clientRow), { name: "(all)", load: total }]],
    ...(hostRows.length === 0 ? [] : [["HOST", hostRows.map(clientRow)] as const]),
    ["PREFIX", prefixes.slice(0, count).map(prefixRow)],
  ];
  return [...head, ...tableLines(tables, reply, screen.columns)]
    .slice(0, screen.rows)
    .map((line) => truncateToWidth(line, screen.columns))
    .join("\n");
}

function memberName({ id, name }: MemberLoad): string {
  return `member ${id}${name === "" ? "" : ` (${name})`}`;
}

/** Renders the tables with one shared column layout that fits `width`. */
function tableLines(
  tables: readonly (readonly [heading: string, rows: readonly LoadRow[]])[],
  reply: TopReply,
  width: number,
): readonly string[] {
  const all = tables.flatMap(([, rows]) => rows);
  const longest = Math.max("PREFIX".length, ...all.map(({ name }) => Bun.stringWidth(name)));
  let columns = COLUMNS.map((column) => ({
    column,
    width:
      2 + Math.max(column.heading.length, ...all.map(({ load }) => column.formatCell(load, reply).length)),
  }));
  const freeWidth = (): number => width - columns.reduce((sum, each) => sum + each.width, 0);
  const leastWidth = Math.min(longest, WIDTH_RESERVED_FOR_ROW_NAME);
  const isZero = ({ formatCell }: Column): number =>
    Number(all.every(({ load }) => !/[1-9]/.test(formatCell(load, reply))));
  for (const dropped of COLUMNS.slice(1).toSorted(
    (a, b) => isZero(b) - isZero(a) || b.dispensability - a.dispensability,
  )) {
    if (
      freeWidth() >=
      leastWidth + (columns.length > PREFERRED_MIN_NUMERIC_COLUMNS ? WIDTH_RESERVED_FOR_TYPICAL_CALL : 0)
    )
      break;
    columns = columns.filter(({ column }) => column !== dropped);
  }
  const nameWidth = Math.max(
    1,
    Math.min(longest, freeWidth(), Math.max(leastWidth, freeWidth() - WIDTH_RESERVED_FOR_TYPICAL_CALL)),
  );
  const line = (name: string, text: (column: Column) => string, example = ""): string => {
    const cut = truncateToWidth(name, nameWidth);
    const cells = columns.map((each) => text(each.column).padStart(each.width)).join("");
    const last = freeWidth() - nameWidth >= 10 ? `  ${example}` : "";
    return `${cut}${" ".repeat(nameWidth - Bun.stringWidth(cut))}${cells}${last}`.trimEnd();
  };
  return tables.flatMap(([heading, rows]) => [
    "",
    line(heading, (column) => column.heading, heading === "PREFIX" ? "" : "MOSTLY"),
    ...rows.map(({ name, load, exampleCall }) =>
      line(name, (column) => column.formatCell(load, reply), exampleCall),
    ),
  ]);
}

function clientRow(client: ClientLoad): LoadRow {
  const { user, load, method, key } = client;
  const name = escapeUnprintable(`${clientAddressText(client)} ${user}`.trimEnd());
  return { name, load, exampleCall: `${escapeUnprintable(method)} ${keyToText(key)}` };
}

function prefixRow({ prefix, load, isRest, isNested }: PrefixLoad): LoadRow {
  if (prefix.length === 0) return { name: isRest ? "(other keys)" : "(all keys)", load };
  return { name: `${keyToText(prefix)}${isRest ? " (rest)" : ""}${isNested ? " (part)" : ""}`, load };
}

function clientAddressText({ address, port }: ClientLoad): string {
  if (address === "") return "(local)";
  if (port === 0) return address;
  return `${address.includes(":") ? `[${address}]` : address}:${port}`;
}

export function topReplyToJson({
  atMs,
  windowMs,
  total,
  clients,
  hosts,
  prefixes,
  members,
}: TopReply): object {
  const figures = ({ timeUs, ...load }: LoadFigures): object => ({
    share: total.cost === 0 ? 0 : Number((load.cost / total.cost).toFixed(4)),
    ...load,
    timeMs: timeUs / 1000,
  });
  const client = (row: ClientLoad): object => {
    const { address, port, user, method, key, load } = row;
    return {
      client: clientAddressText(row),
      address,
      port,
      user,
      ...figures(load),
      method,
      key: keyToJson(key),
    };
  };
  return {
    ...(atMs !== undefined && { at: new Date(atMs).toISOString() }),
    windowMs,
    total: figures(total),
    clients: clients.map(client),
    hosts: hosts.map(client),
    prefixes: prefixes.map(({ prefix, load, isRest, isNested }) =>
      Object.assign({ prefix: keyToJson(prefix), isRest, isNested }, figures(load)),
    ),
    members: members.map(({ id, name, error, load, windowMs: recordedMs }) =>
      Object.assign(
        { id, name, answered: error === "", windowMs: recordedMs },
        load === null ? { error } : figures(load),
      ),
    ),
  };
}

function loadShareText({ cost, isEstimate }: LoadFigures, { total }: TopReply): string {
  const percent = total.cost === 0 ? 0 : (100 * cost) / total.cost;
  return `${isEstimate ? "~" : ""}${percent.toFixed(percent < 9.95 ? 1 : 0)}%`;
}

/** Formats a number with at most three digits and a suffix such as K or M. */
function formatFigure(value: number): string {
  return value > 0 && value < 0.05 ? "<0.1" : formatCompactNumber(Number(value.toFixed(1)));
}

/** Truncates text to `width` terminal columns. Wide characters count as two columns. */
function truncateToWidth(text: string, width: number): string {
  // Bun.sliceAnsi is one column too wide if it cuts within a wide character.
  if (Bun.stringWidth(text) <= width) return text;
  let cut = "";
  for (const character of text) {
    if (Bun.stringWidth(cut + character) >= width) break;
    cut += character;
  }
  return `${cut}…`;
}
