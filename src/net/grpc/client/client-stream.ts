import type { CallEnd, GrpcCallOptions, ClientCall, ResponseHandler } from "./client-call.ts";
import type { GrpcClient } from "./client.ts";
import { MessageStream } from "../message-stream.ts";

/** A call with any number of messages in both directions. Iteration throws GrpcError if the call fails. */
export class ClientStream extends MessageStream implements ResponseHandler {
  readonly call: ClientCall;
  #outcome: CallEnd | null = null;

  constructor(client: GrpcClient, path: string, options: GrpcCallOptions) {
    super();
    this.call = client.call(path, options, this);
  }

  /** The call's outcome, or null while it is in flight. */
  get outcome(): CallEnd | null {
    return this.#outcome;
  }

  onCallEnded(end: CallEnd): void {
    this.#outcome = end;
    this.endInbound(end.error ?? "complete");
  }
}
