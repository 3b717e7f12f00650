import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import { etcdRequest, type SimEtcdRequest } from "./etcd-messages.ts";

const PREFIX = "k";
const PREFIX_END = "l";
const MAX_LIMIT = 4;

/** The field numbers of ListReply. */
const REPLY_FIELDS = { error: 2, entries: 4, cursor: 5, revision: 6 } as const;

/** Returns whether a ListReply says that the revision of the earlier pages is gone, so that no retry can succeed. */
export function hasLostRevision(reply: ProtoFields): boolean {
  return reply.byteStringField(REPLY_FIELDS.error).includes("begin the list again");
}

/** Pages through the clients' keys with FrontEnd.List. The first page must be up to date, and the others show its revision. */
export class KeyLister {
  readonly #cluster: SimCluster;
  #cursor = "";
  /** The first key that the next page may have. */
  #start = PREFIX;
  #firstPageRevision = 0;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  /** Returns the request for the next page, and a function that checks its reply. */
  beginPage(): { readonly request: SimEtcdRequest; readonly checkReply: (reply: ProtoFields) => void } {
    const limit = this.#cluster.random.int(1, MAX_LIMIT);
    const checkRevision = this.#cluster.checks.clientResponseChecker.beginRevisionCheck();
    return {
      request: etcdRequest("raft.FrontEnd/List", [1, PREFIX], [2, limit], [3, this.#cursor]),
      checkReply: (reply) => {
        if (hasLostRevision(reply)) return this.#checkCompactionAndRestart();
        if (this.#cursor === "") {
          this.#firstPageRevision = reply.integerField(REPLY_FIELDS.revision);
          checkRevision(this.#firstPageRevision);
        }
        this.#checkPageAndAdvance(reply, limit);
      },
    };
  }

  #checkCompactionAndRestart(): void {
    const { compactedRevision } = this.#cluster.checks.stateMachineChecker.model;
    check("Revisions", this.#cursor !== "" && this.#firstPageRevision < compactedRevision, () => {
      return `a List loses revision ${this.#firstPageRevision}, but the history begins at ${compactedRevision}`;
    });
    [this.#cursor, this.#start] = ["", PREFIX];
  }

  #checkPageAndAdvance(reply: ProtoFields, limit: number): void {
    const { history } = this.#cluster.checks.stateMachineChecker.model;
    const revision = reply.integerField(REPLY_FIELDS.revision);
    check("Revisions", revision === this.#firstPageRevision, () => {
      return `a page of a List shows revision ${revision}, and the first one ${this.#firstPageRevision}`;
    });
    const cursor = reply.byteStringField(REPLY_FIELDS.cursor);
    const entries = reply
      .repeatedMessageField(REPLY_FIELDS.entries)
      .map((entry) => [entry.byteStringField(1), entry.byteStringField(2)]);
    const rest = history.keyValuesInRangeAt({ start: this.#start, end: PREFIX_END }, revision);
    const page = rest.slice(0, limit);
    const found = JSON.stringify({ entries, hasMore: cursor !== "" });
    const expected = JSON.stringify({
      entries: page.map(({ key, value }) => [key, value]),
      hasMore: rest.length > limit,
    });
    check(
      "Revisions",
      found === expected,
      () => `a List at revision ${revision} gets ${found} instead of ${expected}`,
    );
    this.#cursor = cursor;
    this.#start = cursor === "" ? PREFIX : `${page.at(-1)?.key}\0`;
  }
}
