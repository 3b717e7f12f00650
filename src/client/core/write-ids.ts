import { formatRetryIdsHeader } from "../../net/wire/client-call.ts";

export interface WriteId {
  /** Returns the header value that identifies the write. `isRepeated` means that an earlier attempt may have taken effect. */
  headerValue(isRepeated: boolean): string;
  /** Records that the write will not be sent again. */
  markWriteFinished(): void;
}

/** Numbers the writes of one client, so that the cluster applies each once. */
export class WriteIdAllocator {
  readonly #sessionSecret = crypto.getRandomValues(Buffer.alloc(16)).toString("hex");
  readonly #pendingWriteNumbers = new Set<number>();
  #lastWriteNumber = 0;
  #oldestPendingWriteNumber = 1;

  /** Returns the id of a new write. `revision` is any revision that the store had before the write. */
  next(user: string, revision: number): WriteId {
    const call = ++this.#lastWriteNumber;
    const ids = {
      secret: this.#sessionSecret,
      user: user && Buffer.from(user).toString("hex"),
      callNumber: call,
      oldestPendingCall: this.#oldestPendingWriteNumber,
    };
    this.#pendingWriteNumbers.add(call);
    return {
      headerValue: (isRepeated) =>
        formatRetryIdsHeader({ ...ids, sinceRevision: isRepeated ? revision : null }),
      markWriteFinished: () => {
        this.#pendingWriteNumbers.delete(call);
        while (
          this.#oldestPendingWriteNumber <= this.#lastWriteNumber &&
          !this.#pendingWriteNumbers.has(this.#oldestPendingWriteNumber)
        )
          this.#oldestPendingWriteNumber += 1;
      },
    };
  }
}
