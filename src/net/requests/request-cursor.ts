/** Limits the work of decoding a request, because decoding happens before the client's permissions are checked. */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { DEFAULT_REQUEST_LIMITS, maxOperationsWithNesting, type RequestLimits } from "./request-limits.ts";
import { RaftKvError } from "../../base/errors.ts";
import { argumentError } from "../wire/etcd-errors.ts";

/**
 * Limits how many varints (tags, lengths and numbers) a request may contain. The limit is this number times the maximum
 * number of operations in a transaction: by default, 25 × 4,096 = 102,400.
 *
 * Without this limit, decoding a request with millions of tiny fields would stall a leader for a second.
 */
const MAX_VARINTS_PER_OPERATION = 25;

/**
 * Returns a cursor at the start of a request. Throws RaftKvError "invalidArgument" if the request is too large. The
 * cursor throws the same error if the request is malformed or has too many fields.
 */
export function newRequestCursor(
  request: Buffer,
  limits: RequestLimits = DEFAULT_REQUEST_LIMITS,
): MessageCursor {
  if (request.length > limits.maxBytes) throw invalidArgumentError("request is too large");
  const cursor = new MessageCursor(request);
  const integers = MAX_VARINTS_PER_OPERATION * maxOperationsWithNesting(limits);
  return request.length <= integers ? cursor : new CursorWithVarintCountLimit(cursor, { integers });
}

class CursorWithVarintCountLimit extends MessageCursor {
  /** How many more varints may be read. The cursors of all nested messages of the request share this counter. */
  readonly #remainingVarintBudget: { integers: number };

  constructor({ bytes, offset, end }: MessageCursor, count: { integers: number }) {
    super(bytes, offset, end);
    this.#remainingVarintBudget = count;
  }

  override readInteger(): number {
    this.#remainingVarintBudget.integers -= 1;
    if (this.#remainingVarintBudget.integers < 0) throw invalidArgumentError("request is too large");
    return super.readInteger();
  }

  override readMessage(): MessageCursor {
    return new CursorWithVarintCountLimit(super.readMessage(), this.#remainingVarintBudget);
  }
}

/** Decodes a request within the limits. Throws GrpcError if it is malformed or inconsistent. */
export function decodeWithinLimits<R>(
  request: Buffer,
  decode: (cursor: MessageCursor) => R,
  limits?: RequestLimits,
): R {
  try {
    return decode(newRequestCursor(request, limits));
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error);
    throw error;
  }
}
