import type { RecordedMessage } from "../../sim/playback/recording.ts";

const MAX_LISTED_MESSAGES = 40;

type MessageStyle = Pick<RecordedMessage, "topic" | "kind">;

/** The SVG path of each message's icon, so that messages differ in shape as well as in colour. */
const ICON_PATHS = {
  vote: "M-2.5-2a2.5 2.5 0 1 1 3.5 2.2Q0 .7 0 1.6M0 4.2v.1",
  heartbeat: "",
  entries: "M-3.5-3h7m-7 3h7m-7 3h7",
  other: "M-2.5-2.5h5v5h-5z",
  accepted: "M-3 0l2 2.5 4-5",
  refused: "M-2.5-2.5l5 5m0-5-5 5",
};

const LEGEND: Readonly<Record<string, MessageStyle>> = {
  "vote request": { topic: "vote", kind: "request" },
  entries: { topic: "entries", kind: "request" },
  heartbeat: { topic: "heartbeat", kind: "request" },
  "snapshot, other": { topic: "other", kind: "request" },
  yes: { topic: "heartbeat", kind: "accepted" },
  no: { topic: "heartbeat", kind: "refused" },
};

export function MessageSymbol({ topic, kind }: MessageStyle) {
  const requestRadius = topic === "heartbeat" ? 4 : 8;
  return (
    <g class={`message ${topic} ${kind}`}>
      <circle r={kind === "request" ? requestRadius : 6.5} />
      <path d={ICON_PATHS[kind === "request" ? topic : kind]} />
    </g>
  );
}

function MessageIcon(messageStyle: MessageStyle) {
  return (
    <svg class="icon" viewBox="-9 -9 18 18" aria-hidden="true">
      <MessageSymbol {...messageStyle} />
    </svg>
  );
}

export function MessageLegend() {
  return (
    <p class="legend" aria-hidden="true">
      {Object.entries(LEGEND).map(([name, messageStyle]) => (
        <span key={name}>
          <MessageIcon {...messageStyle} />
          {name}
        </span>
      ))}
    </p>
  );
}

export function MessageList({ messages }: { readonly messages: readonly RecordedMessage[] }) {
  return (
    <section class="card stack fills last">
      <div class="row spread">
        <h2 id="messages">Messages in flight</h2>
        <p class="legend">3(2): index 3, term 2 · 2:- is a no-op of term 2</p>
      </div>
      <ul class="scroll lines" tabIndex={0} aria-labelledby="messages">
        {messages.slice(0, MAX_LISTED_MESSAGES).map((message) => (
          <li>
            <MessageIcon {...message} />
            <b>
              {message.from < 0 ? "script" : `S${message.from}`} → S{message.to}
            </b>
            <span>{message.text}</span>
          </li>
        ))}
        {messages.length === 0 && <li class="muted">None</li>}
        {messages.length > MAX_LISTED_MESSAGES && (
          <li class="muted">and {messages.length - MAX_LISTED_MESSAGES} more</li>
        )}
      </ul>
    </section>
  );
}
