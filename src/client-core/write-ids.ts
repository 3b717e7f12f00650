import { randomBytes } from "node:crypto";
import { formatClientCall } from "../net/wire/client-call.ts";

export interface WriteId {
  /** Returns the header value that identifies the write. `isRepeated` means that an earlier attempt may have taken effect. */
  header(isRepeated: boolean): string;
  /** Records that the write will not be sent again. */
  finish(): void;
}

/** Numbers the writes of one client, so that the cluster applies each once. */
export class WriteIdAllocator {
  readonly #secret = randomBytes(16).toString("hex");
  readonly #unanswered = new Set<number>();
  #lastWriteNumber = 0;
  #oldestUnanswered = 1;

  /** Returns the id of a new write. `revision` is any revision that the store had before the write. */
  next(user: string, revision: number): WriteId {
    const call = ++this.#lastWriteNumber;
    const ids = {
      secret: this.#secret,
      user: user && Buffer.from(user).toString("hex"),
      call,
      pending: this.#oldestUnanswered,
    };
    this.#unanswered.add(call);
    return {
      header: (isRepeated) => formatClientCall({ ...ids, sinceRevision: isRepeated ? revision : null }),
      finish: () => {
        this.#unanswered.delete(call);
        while (
          this.#oldestUnanswered <= this.#lastWriteNumber &&
          !this.#unanswered.has(this.#oldestUnanswered)
        )
          this.#oldestUnanswered += 1;
      },
    };
  }
}
