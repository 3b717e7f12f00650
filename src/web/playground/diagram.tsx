/** Draws the servers on a circle, the network links between them, and the messages in flight. */
import {
  isLinkCut,
  type PlaybackFrame,
  type RecordedMessage,
  type RecordedServerState,
} from "../../sim/playback/recording.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { MessageSymbol } from "./messages.tsx";
import { ROLE_NAMES, cssClassForTerm } from "./names.ts";

/** The servers' centres lie on a circle. This margin around the circle leaves room for the servers and their labels. */
const MARGIN = 75;
const SERVER_RADIUS = 27;
const ELECTION_TIMER_RADIUS = 33;
/** Messages start and end this far from the centre of a server. */
const MESSAGE_DISTANCE_FROM_SERVER = 44;
/** Messages keep to the right of their link, so that the two directions do not overlap. */
const MESSAGE_OFFSET_FROM_LINK = 8;
/** The most messages that are drawn. A simulated run can have hundreds in flight. */
const MAX_DRAWN_MESSAGES = 120;

export interface DiagramActions {
  readonly selectedServerId: MemberId;
  readonly onSelect: (id: MemberId) => void;
  readonly onLinkToggle: (a: MemberId, b: MemberId, works: boolean) => void;
}

interface DiagramProps {
  readonly frame: PlaybackFrame;
  /** The number of positions on the circle: one per server, including servers that join later. */
  readonly serverCountIncludingLateJoiners: number;
  readonly actions: DiagramActions | undefined;
}

interface Point {
  readonly x: number;
  readonly y: number;
}

export function Diagram(props: DiagramProps) {
  const { servers } = props.frame;
  const half = serverRingRadius(props.serverCountIncludingLateJoiners) + MARGIN;
  const points = Array.from({ length: props.serverCountIncludingLateJoiners }, (_, id) =>
    serverPosition(id, props.serverCountIncludingLateJoiners),
  );
  const lowest = Math.max(0, ...points.map(({ y }) => y));
  return (
    <svg
      class="diagram"
      viewBox={`${-half} ${-half} ${2 * half} ${half + lowest + MARGIN}`}
      role="group"
      aria-label="Servers and links"
    >
      {points.map(({ x, y }, id) => (
        <circle key={`place ${id}`} class="place" cx={x} cy={y} r={SERVER_RADIUS - 1} />
      ))}
      {servers.flatMap(({ id: a }, i) =>
        servers.slice(i + 1).map(({ id: b }) => <NetworkLink key={`${a} ${b}`} {...props} a={a} b={b} />),
      )}
      {servers.map((server) => (
        <Server key={server.id} {...props} server={server} />
      ))}
      <MessagesInFlight {...props} />
    </svg>
  );
}

/** Returns the radius of the circle of servers. It grows with the cluster, so that messages have a visible distance to travel. */
function serverRingRadius(serverSlotCount: number): number {
  return Math.max(158, 26 * serverSlotCount);
}

/**
 * Returns a server's position in the diagram. Requests that a scenario's script sends have a negative sender id, and
 * start at the centre.
 */
function serverPosition(id: MemberId, serverSlotCount: number): Point {
  if (id < 0) return { x: 0, y: 0 };
  const angle = (2 * Math.PI * id) / serverSlotCount;
  return {
    x: serverRingRadius(serverSlotCount) * Math.sin(angle),
    y: -serverRingRadius(serverSlotCount) * Math.cos(angle),
  };
}

/** Returns the length and angle of the link between two servers, and an SVG transform that aligns the x axis with that link. */
function linkGeometry(from: MemberId, to: MemberId, serverSlotCount: number) {
  const [a, b] = [serverPosition(from, serverSlotCount), serverPosition(to, serverSlotCount)];
  const degrees = (Math.atan2(b.y - a.y, b.x - a.x) * 180) / Math.PI;
  return {
    length: Math.hypot(b.x - a.x, b.y - a.y),
    degrees,
    transform: `translate(${a.x} ${a.y}) rotate(${degrees})`,
  };
}

function NetworkLink({
  frame,
  serverCountIncludingLateJoiners,
  actions,
  a,
  b,
}: DiagramProps & { readonly a: MemberId; readonly b: MemberId }) {
  const [from, to] = isLinkCut(frame, a, b) ? [a, b] : [b, a];
  const works = !isLinkCut(frame, from, to);
  const isOneWay = !works && !isLinkCut(frame, to, from);
  const { length, transform } = linkGeometry(from, to, serverCountIncludingLateJoiners);
  const name = isOneWay ? `The link from S${from} to S${to}` : `The link between S${a} and S${b}`;
  // Links need no keyboard focus: keyboard users cut them in the panel of the selected server.
  return (
    <g class={works ? "link" : "link cut"} transform={transform} role="img" aria-hidden={works}>
      <title>{`${name} ${works ? "works" : "is cut"}`}</title>
      <line x1={ELECTION_TIMER_RADIUS} x2={length - ELECTION_TIMER_RADIUS} />
      {!works && (
        <path
          transform={`translate(${length / 2} 0)`}
          d={isOneWay ? "M-9-5l6 5-6 5M2-7v14" : "M-3-7v14M3-7v14"}
        />
      )}
      {actions && (
        <rect
          x={MESSAGE_DISTANCE_FROM_SERVER}
          y={-11}
          width={length - 2 * MESSAGE_DISTANCE_FROM_SERVER}
          height={22}
          onClick={() => actions.onLinkToggle(a, b, !works)}
        />
      )}
    </g>
  );
}

function Server({
  frame,
  serverCountIncludingLateJoiners,
  actions,
  server,
}: DiagramProps & { readonly server: RecordedServerState }) {
  const { id, role, term, timer } = server;
  const { x, y } = serverPosition(id, serverCountIncludingLateJoiners);
  const detail = server.remark ?? voteText(server, frame);
  const isAbove = y < -1;
  const button = actions && {
    tabindex: 0,
    "aria-pressed": actions.selectedServerId === id,
    onClick: () => actions.onSelect(id),
    onKeyDown: (event: KeyboardEvent) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      actions.onSelect(id);
    },
  };
  return (
    <g
      class={`server ${role} ${cssClassForTerm(term)}`}
      transform={`translate(${x} ${y})`}
      role={actions ? "button" : "img"}
      aria-label={`S${id}, ${ROLE_NAMES[role]}, term ${term}${detail === null ? "" : `, ${detail}`}`}
      {...button}
    >
      <circle class="halo" r={ELECTION_TIMER_RADIUS + 7} />
      <circle class="body" r={role === "leader" ? ELECTION_TIMER_RADIUS : SERVER_RADIUS} />
      {timer !== null && (
        <circle
          class="timer"
          r={ELECTION_TIMER_RADIUS}
          pathLength={1}
          stroke-dasharray={`${timer} 1`}
          transform="rotate(-90)"
        />
      )}
      <text class="name" y={-1}>
        S{id}
      </text>{" "}
      <text class="label" y={isAbove ? -45 : 54}>
        {ROLE_NAMES[role]}
      </text>{" "}
      <text class="term" y={13}>
        term {term}
      </text>{" "}
      <text class="label detail" y={isAbove ? -60 : 69}>
        {detail}
      </text>
    </g>
  );
}

/**
 * Returns the election label of a server: "2 of 5 votes" for a candidate, or "voted for S1" for a follower that knows
 * no leader yet. Returns null for other servers.
 */
function voteText(
  { id, role, term, votedFor, leaderId, voters }: RecordedServerState,
  { servers }: PlaybackFrame,
): string | null {
  if (role === "candidate") {
    const votes = servers.filter((voter) => voter.term === term && voter.votedFor === id);
    return `${votes.length} of ${voters.length} votes`;
  }
  return role === "follower" && leaderId === null && votedFor !== null ? `voted for S${votedFor}` : null;
}

function MessagesInFlight({ frame, serverCountIncludingLateJoiners }: DiagramProps) {
  const together = Map.groupBy(
    frame.messages.slice(0, MAX_DRAWN_MESSAGES),
    ({ from, to, sentAt }) => `${from} ${to} ${sentAt}`,
  );
  const draw = (message: RecordedMessage, nth: number) => {
    const { from, to, sentAt, endsAt, isLost, text } = message;
    const { length, degrees, transform } = linkGeometry(from, to, serverCountIncludingLateJoiners);
    const share = ((frame.atMs - sentAt) / (endsAt - sentAt)) * (isLost ? 0.5 : 1);
    const place = `translate(${MESSAGE_DISTANCE_FROM_SERVER + share * (length - 2 * MESSAGE_DISTANCE_FROM_SERVER)} ${MESSAGE_OFFSET_FROM_LINK * (1 + 1.5 * Math.min(nth, 3))})`;
    return (
      <g transform={`${transform} ${place}`}>
        <title>{text}</title>
        <path class="direction" d="M9.5-3.5 14 0l-4.5 3.5z" />
        <g transform={`rotate(${-degrees})`}>
          <MessageSymbol {...message} />
        </g>
      </g>
    );
  };
  return <g aria-hidden="true">{[...together.values()].flatMap((messages) => messages.map(draw))}</g>;
}
