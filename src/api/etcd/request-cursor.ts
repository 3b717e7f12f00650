/** Limits the work of decoding a request, which is done before the rights of its client are known. */
import { MessageCursor } from "../../base/message-cursor.ts";
import { invalid } from "../../base/received.ts";
import { MAX_ETCD_REQUEST_BYTES } from "../../net/wire/arguments.ts";

/**
 * Tags, lengths and numbers in one request: 24 for each operation of the largest transaction. A request with millions of tiny fields
 * stopped a leader for a second.
 */
const MAX_INTEGERS = 100_000;

/** Returns a cursor at the start of a request. This function and the cursor throw RaftKvError "invalidArgument". */
export function requestCursor(request: Buffer): MessageCursor {
  if (request.length > MAX_ETCD_REQUEST_BYTES) throw invalid("request is too large");
  const cursor = new MessageCursor(request);
  return request.length <= MAX_INTEGERS ? cursor : new CountingCursor(cursor, { integers: 0 });
}

class CountingCursor extends MessageCursor {
  /** Shared by all messages within the request. */
  readonly #count: { integers: number };

  constructor({ bytes, at, end }: MessageCursor, count: { integers: number }) {
    super(bytes, at, end);
    this.#count = count;
  }

  override integer(): number {
    this.#count.integers += 1;
    if (this.#count.integers > MAX_INTEGERS) throw invalid("request is too large");
    return super.integer();
  }

  override message(): MessageCursor {
    return new CountingCursor(super.message(), this.#count);
  }
}
