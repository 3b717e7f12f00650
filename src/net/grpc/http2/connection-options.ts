/** The settings and callbacks of an HTTP/2 connection. */
import type { FairScheduler } from "../server/turn-queue.ts";
import type { HeaderField } from "./hpack/header-table.ts";
import type { LivenessOptions } from "./liveness.ts";
import type { MemoryBudget } from "./memory-budget.ts";
import type { Stream } from "./stream.ts";

export interface Http2ConnectionOptions extends LivenessOptions {
  readonly role: "server" | "client";
  readonly memory: MemoryBudget;
  /** Shares the event loop among connections. If absent, large reads and writes never yield. */
  readonly scheduler?: FairScheduler;
  /** Called when the connection is closed because the peer misbehaved or holds too much memory. */
  readonly onConnectionDropped?: (reason: string) => void;
  /** The initial receive window of each stream. */
  readonly streamWindowBytes: number;
  /** The limit on concurrent streams that the peer opens. */
  readonly maxStreams: number;
  /** Called on a server with the headers of a new request. Must set `stream.listener`. */
  readonly onIncomingStream?: (stream: Stream, fields: readonly HeaderField[], isLast: boolean) => void;
  /** Called when the peer's first frame has arrived, which shows that it speaks HTTP/2. */
  readonly onReady?: () => void;
  /** Called when another stream can perhaps be opened, because one has closed or the peer's settings have changed. */
  readonly onStreamFreed?: () => void;
  /** Called when the connection stops accepting new streams. */
  readonly onDraining?: () => void;
  /** Called after the connection and all its streams have closed. */
  readonly onClose?: (reason: string) => void;
}
