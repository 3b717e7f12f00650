/** A member sends the headers of its answer when a call begins to wait for a rate. A frontend and the JSON gateway then free its room. */
import type { HeaderField } from "../../net/grpc/http2/hpack/header-table.ts";
import { valueOf } from "../../net/grpc/http2/request-head.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

const DELAYED = "raftkv-delayed";

/** Metadata of a frontend that holds many delayed calls already. The member then refuses the excess of a flood. */
export const CROWDED = "raftkv-crowded";

export function announceDelay(call: Pick<ServerCall, "sendHeaders">): void {
  call.sendHeaders([[DELAYED, "1"]]);
}

export function isDelayed(headers: readonly HeaderField[]): boolean {
  return valueOf(headers, DELAYED) !== null;
}
