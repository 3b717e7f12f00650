/**
 * Records which client caused each membership change, leadership transfer, snapshot download and failed login. The Raft
 * log lacks that information.
 */
import type { Clock } from "../../base/clock.ts";
import type { Journal } from "./journal.ts";
import type { JournalEvent } from "../../net/wire/wire.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { ConfigurationChange } from "../../engine/raft/configuration.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import { parseStamp } from "../../engine/kv/history/author.ts";

/** How long the author of a membership change with an unknown outcome is remembered, in case the change commits later. */
const KEEP_PENDING_CHANGE_AUTHOR_MS = 60_000;

export type Author = Pick<JournalEvent, "user" | "address">;

/** Identifies an audited request: a membership change with the term of its log entry, or a leadership transfer. */
type AuditedChange =
  | { readonly kind: ConfigurationChange["kind"]; readonly id: MemberId; readonly term: Term }
  | { readonly kind: "transfer"; readonly id?: never; readonly term?: never };

/** Attributes journal events to their authors, the clients that caused them. engine/kv/history/author.ts encodes authors. */
export class ClientActionAuditor {
  readonly #journal: Journal;
  readonly #clock: Clock;
  readonly #recentChangeAuthors = new Set<{ readonly subject: AuditedChange; readonly author: ByteString }>();

  constructor(journal: Journal, clock: Clock) {
    this.#journal = journal;
    this.#clock = clock;
  }

  /**
   * Runs `attempt`, which tries to make a change. `subject` identifies the change. While `attempt` runs,
   * `authorOf(subject)` can find `author`, so that the change's journal event can name the client that requested it.
   */
  async runChangeAttributedTo<Outcome extends { readonly kind: string }>(
    subject: AuditedChange,
    author: ByteString,
    attempt: () => Promise<Outcome>,
  ): Promise<Outcome> {
    const request = { subject, author };
    this.#recentChangeAuthors.add(request);
    const outcome = await attempt();
    if (outcome.kind === "unknown" && subject.kind !== "transfer")
      this.#clock.setTimer(KEEP_PENDING_CHANGE_AUTHOR_MS, () => this.#recentChangeAuthors.delete(request));
    else this.#recentChangeAuthors.delete(request);
    return outcome;
  }

  /** Returns the client that requested a change at this member. Returns null if there was no such client, or more than one. */
  authorOf({ kind, id, term }: AuditedChange): Author | null {
    const requests = this.#recentChangeAuthors
      .values()
      .filter(({ subject }) => subject.kind === kind && subject.id === id && subject.term === term);
    const [author = "", other] = new Set(requests.map((request) => request.author));
    return author === "" || other !== undefined ? null : authorFields(author);
  }

  /** Records a download. `what` describes it, such as "a snapshot". */
  recordDownload(what: string, author: ByteString): void {
    this.#journal.record({
      kind: "snapshotDownloaded",
      text: `served a download of ${what}`,
      ...authorFields(author),
    });
  }

  /**
   * Records a failed login. `author` must omit the user name unless that user exists, because an unknown name may be a
   * password typed into the wrong field.
   */
  recordFailedLogin(author: ByteString): void {
    const fields = authorFields(author);
    const text = `refused a login: ${fields.user === "" ? "unknown user" : "wrong password"}`;
    const first = this.#journal.storeOrCountRepeat(`login ${author}`, {
      kind: "loginFailed",
      text,
      ...fields,
    });
    if (first !== null) this.#journal.writeEventToLogger(first);
  }
}

export function authorFields(author: ByteString = ""): Author {
  const { user, address } = parseStamp({ timeMs: 0, author });
  return { user, address };
}
