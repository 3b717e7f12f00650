import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { describeClusterState } from "../../sim/playback/summary.ts";
import { Diagram, type DiagramActions } from "./diagram.tsx";
import { Logs } from "./logs.tsx";
import { MessageLegend, MessageList } from "./messages.tsx";
import { PlayerControls } from "./player-controls.tsx";
import type { Playback } from "./use-playback.ts";

interface PlaygroundLayoutProps {
  readonly playback: Playback;
  /** The playback position as text, such as "1.250 s" or "3 of 12". */
  readonly playbackPositionLabel: string;
  readonly actions?: DiagramActions;
  /** The card above the logs. */
  readonly cardAboveLogs?: ComponentChildren;
  /** The card below the logs. */
  readonly children: ComponentChildren;
}

/** Lays out the parts that all playground views share: the cluster diagram, the logs and the messages. */
export function PlaygroundLayout({
  playback,
  playbackPositionLabel,
  actions,
  cardAboveLogs,
  children,
}: PlaygroundLayoutProps) {
  const { frame, player } = playback;
  const { servers } = frame;
  // The log table is memoised, because few animation frames change a server's state.
  const logs = useMemo(
    () => <Logs recording={player.recording} servers={servers} />,
    [servers.length, ...servers],
  );
  return (
    <div class="board">
      <div class="column">
        <section class="card stack" aria-label="Cluster">
          <p class="summary" role="status">
            {describeClusterState(frame)}
          </p>
          <Diagram
            frame={frame}
            serverCountIncludingLateJoiners={player.recording.servers.length}
            actions={actions}
          />
          <MessageLegend />
          <PlayerControls playback={playback} position={playbackPositionLabel} />
        </section>
        <MessageList messages={frame.messages} />
      </div>
      <div class="column">
        {cardAboveLogs}
        {logs}
        {children}
      </div>
    </div>
  );
}
