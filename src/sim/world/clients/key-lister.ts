import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import { etcdRequest, type SimEtcdRequest } from "./etcd-messages.ts";

const PREFIX = "k";
const PREFIX_END = "l";
const MAX_LIMIT = 4;

/** The field numbers of ListReply. */
const REPLY_FIELDS = { entries: 4, cursor: 5, revision: 6 } as const;

/** Pages through the clients' keys with FrontEnd.List. Each page must show the model at a revision that is up to date. */
export class KeyLister {
  readonly #cluster: SimCluster;
  #cursor = "";
  /** The first key that the next page may have. */
  #start = PREFIX;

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
        checkRevision(reply.integerField(REPLY_FIELDS.revision));
        this.#checkPageAndAdvance(reply, limit);
      },
    };
  }

  #checkPageAndAdvance(reply: ProtoFields, limit: number): void {
    const { history } = this.#cluster.checks.stateMachineChecker.model;
    const revision = reply.integerField(REPLY_FIELDS.revision);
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
