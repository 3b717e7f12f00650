/** Limits the work of decoding a request, because decoding happens before the client's permissions are checked. */
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { invalid } from "../../base/received.ts";
import { DEFAULT_REQUEST_LIMITS, maxTotalOperations, type RequestLimits } from "./request-limits.ts";
import { RaftKvError } from "../../base/errors.ts";
import { argumentError } from "../wire/etcd-errors.ts";

/**
 * The decoding budget in varints (tags, lengths, numbers) per allowed transaction operation. Without it, a request with
 * millions of tiny fields would stall a leader for a second.
 */
const MAX_VARINTS_PER_OPERATION = 25;

/** Returns a cursor at the start of a request. This function and the cursor throw RaftKvError "invalidArgument". */
export function requestCursor(
  request: Buffer,
  limits: RequestLimits = DEFAULT_REQUEST_LIMITS,
): MessageCursor {
  if (request.length > limits.maxBytes) throw invalid("request is too large");
  const cursor = new MessageCursor(request);
  const integers = MAX_VARINTS_PER_OPERATION * maxTotalOperations(limits);
  return request.length <= integers ? cursor : new CountingCursor(cursor, { integers });
}

class CountingCursor extends MessageCursor {
  /** The remaining budget of varints, shared by all nested messages of the request. */
  readonly #varintBudget: { integers: number };

  constructor({ bytes, at, end }: MessageCursor, count: { integers: number }) {
    super(bytes, at, end);
    this.#varintBudget = count;
  }

  override integer(): number {
    this.#varintBudget.integers -= 1;
    if (this.#varintBudget.integers < 0) throw invalid("request is too large");
    return super.integer();
  }

  override message(): MessageCursor {
    return new CountingCursor(super.message(), this.#varintBudget);
  }
}

/** Decodes a request within the limits. Throws GrpcError if it is malformed or inconsistent. */
export function decodeWithinLimits<R>(
  request: Buffer,
  decode: (cursor: MessageCursor) => R,
  limits?: RequestLimits,
): R {
  try {
    return decode(requestCursor(request, limits));
  } catch (error) {
    if (error instanceof RaftKvError) throw argumentError(error);
    throw error;
  }
}
