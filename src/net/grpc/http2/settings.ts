/** The settings of a connection (RFC 9113 §6.5.2). */
import { ConnectionError, DEFAULT_MAX_FRAME_BYTES, ERROR_CODE } from "./frame.ts";
import { DEFAULT_TABLE_BYTES } from "./hpack/header-table.ts";

export const SETTING_ID = {
  headerTableBytes: 1,
  enablePush: 2,
  maxConcurrentStreams: 3,
  initialWindowBytes: 4,
  maxFrameBytes: 5,
  maxHeaderListBytes: 6,
} as const;

/** The initial flow-control window, until a SETTINGS frame changes it. */
export const DEFAULT_WINDOW_BYTES = 65_535;

/** The largest window (RFC 9113 §6.9.1). */
export const MAX_WINDOW_BYTES = 2 ** 31 - 1;

/** Returns the size of a window after a change. Throws ConnectionError if it is too large. */
export function grownWindow(windowBytes: number, growth: number): number {
  if (windowBytes + growth > MAX_WINDOW_BYTES) {
    throw new ConnectionError(ERROR_CODE.flowControl, "the window is too large");
  }
  return windowBytes + growth;
}

/** The values from the peer's SETTINGS frames. */
export interface PeerSettings {
  headerTableBytes: number;
  maxConcurrentStreams: number;
  initialWindowBytes: number;
  maxFrameBytes: number;
}

export function defaultPeerSettings(): PeerSettings {
  return {
    headerTableBytes: DEFAULT_TABLE_BYTES,
    maxConcurrentStreams: Infinity,
    initialWindowBytes: DEFAULT_WINDOW_BYTES,
    maxFrameBytes: DEFAULT_MAX_FRAME_BYTES,
  };
}

/** Applies the payload of a SETTINGS frame. Throws ConnectionError for values that the RFC forbids. */
export function applySettings(settings: PeerSettings, payload: Buffer): void {
  if (payload.length % 6 !== 0) throw new ConnectionError(ERROR_CODE.frameSize, "SETTINGS of a wrong size");
  for (let at = 0; at < payload.length; at += 6) {
    const value = payload.readUInt32BE(at + 2);
    switch (payload.readUInt16BE(at)) {
      case SETTING_ID.headerTableBytes:
        settings.headerTableBytes = value;
        break;
      case SETTING_ID.enablePush:
        if (value > 1) throw new ConnectionError(ERROR_CODE.protocol, `ENABLE_PUSH of ${value}`);
        break;
      case SETTING_ID.maxConcurrentStreams:
        settings.maxConcurrentStreams = value;
        break;
      case SETTING_ID.initialWindowBytes:
        if (value > MAX_WINDOW_BYTES)
          throw new ConnectionError(ERROR_CODE.flowControl, `a window of ${value}`);
        settings.initialWindowBytes = value;
        break;
      case SETTING_ID.maxFrameBytes:
        if (value < DEFAULT_MAX_FRAME_BYTES || value > 2 ** 24 - 1) {
          throw new ConnectionError(ERROR_CODE.protocol, `frames of ${value} bytes`);
        }
        settings.maxFrameBytes = value;
        break;
      default:
      // Ignore advisory and unknown settings (RFC 9113 §6.5.2).
    }
  }
}
