import { useState } from "preact/hooks";
import { InteractiveCluster } from "../../sim/playback/live-cluster.ts";
import { Player } from "../../sim/playback/player.ts";
import {
  isLinkCut,
  leaderInFrame,
  type PlaybackFrame,
  type RecordedServerState,
} from "../../sim/playback/recording.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { PlaygroundLayout } from "./board.tsx";
import { Events } from "./events.tsx";
import { ROLE_NAMES, playbackTimeText } from "./names.ts";
import { useKeptState } from "./use-kept-state.ts";
import { REDUCED_MOTION_QUERY, usePlayback } from "./use-playback.ts";

/** With this seed the first election comes soon and has a single candidate. */
const FIRST_SEED = 26;

interface ControlProps {
  readonly interactiveCluster: InteractiveCluster;
  readonly frame: PlaybackFrame;
  /** Runs an action on the cluster. If the user has rewound, playback first jumps to the end. */
  readonly runAction: (action: () => void) => void;
}

function startInteractiveCluster(seed: number) {
  const live = new InteractiveCluster(seed);
  const player = new Player(live.recording, live);
  if (!REDUCED_MOTION_QUERY.matches) player.play();
  return { seed, live, player };
}

export function InteractiveClusterView() {
  const [{ seed, live, player }, setRun] = useKeptState("live cluster", () =>
    startInteractiveCluster(FIRST_SEED),
  );
  const [selected, onSelect] = useKeptState("selected server", () => 0);
  const playback = usePlayback(player);
  const { frame, updateAndRedraw } = playback;
  const act = (action: () => void): void =>
    updateAndRedraw(() => {
      player.jumpToEnd();
      action();
    });
  const onLink = (a: MemberId, b: MemberId, works: boolean): void =>
    act(() => live.setLinkConnected(a, b, works));
  const controls = { interactiveCluster: live, frame, runAction: act };
  const leader = leaderInFrame(frame);
  const minority = [0, 1].map((i) => ((leader?.id ?? 0) + i) % frame.servers.length);
  const server = frame.servers[selected];
  const panel = (
    <section class="card stack" aria-label="Controls">
      <WriteForm key={seed} seed={seed} {...controls} />
      <div class="row">
        <ActionButton
          runAction={act}
          actionIfEnabled={leader !== null && (() => live.setRunning(leader.id, false))}
        >
          Stop the leader
        </ActionButton>
        <ActionButton runAction={act} actionIfEnabled={() => live.partition(minority)}>
          Split the network
        </ActionButton>
        <ActionButton runAction={act} actionIfEnabled={() => live.healAll()}>
          Repair all
        </ActionButton>
        <button onClick={() => setRun(startInteractiveCluster(seed + 1))}>Reset</button>
      </div>
      {server && <ServerControls {...controls} server={server} />}
    </section>
  );
  return (
    <PlaygroundLayout
      playback={playback}
      playbackPositionLabel={playbackTimeText(frame.atMs)}
      actions={{ selectedServerId: selected, onSelect, onLinkToggle: onLink }}
      cardAboveLogs={panel}
    >
      <Events events={live.recording.events} player={player} />
    </PlaygroundLayout>
  );
}

interface ActionButtonProps extends Pick<ControlProps, "runAction"> {
  /** The button's action; false if it is not possible now. */
  readonly actionIfEnabled: (() => void) | false;
  readonly children: string;
}

/** A button that changes the cluster. It uses `aria-disabled`, because `disabled` would drop the keyboard focus. */
function ActionButton({ runAction, actionIfEnabled, children }: ActionButtonProps) {
  return (
    <button
      aria-disabled={actionIfEnabled === false}
      onClick={() => actionIfEnabled !== false && runAction(actionIfEnabled)}
    >
      {children}
    </button>
  );
}

function WriteForm({ interactiveCluster, frame, runAction, seed }: ControlProps & { readonly seed: number }) {
  const [key, setKey] = useKeptState(`key ${seed}`, () => "x");
  const [value, setValue] = useKeptState(`value ${seed}`, () => "1");
  const [to, setTo] = useKeptState(`receiver ${seed}`, () => "leader");
  const [refusal, setRefusal] = useState<string | null>(null);
  const write = (): void => {
    const why = interactiveCluster.write(to === "leader" ? null : Number(to), key, value);
    setRefusal(why);
    // Increment a numeric value after each write, so that the user can tell the log entries apart.
    if (why === null && /^\d+$/.test(value)) setValue(`${Number(value) + 1}`);
  };
  const onSubmit = (event: Event): void => {
    event.preventDefault();
    runAction(write);
  };
  return (
    <form class="row write" onSubmit={onSubmit}>
      <input
        aria-label="Key"
        required
        pattern="[^=]+"
        title="A key without ="
        maxLength={12}
        value={key}
        onInput={({ currentTarget }) => setKey(currentTarget.value)}
      />
      =
      <input
        aria-label="Value"
        maxLength={12}
        value={value}
        onInput={({ currentTarget }) => setValue(currentTarget.value)}
      />
      <select aria-label="Receiver" value={to} onInput={({ currentTarget }) => setTo(currentTarget.value)}>
        <option value="leader">to leader</option>
        {frame.servers.map(({ id }) => (
          <option key={id} value={`${id}`}>
            to S{id}
          </option>
        ))}
      </select>
      <button class="primary">Write</button>
      {refusal !== null && (
        <p class="bad" role="alert">
          Refused: {refusal}
        </p>
      )}
    </form>
  );
}

function ServerControls({
  interactiveCluster,
  frame,
  runAction,
  server,
}: ControlProps & { readonly server: RecordedServerState }) {
  const { id, role, term, votedFor, commitIndex, baseIndex, timer } = server;
  const isDown = role === "down";
  const facts = {
    Role: ROLE_NAMES[role],
    Term: term,
    Vote: votedFor === null ? "none" : `S${votedFor}`,
    Commit: commitIndex,
    Data: interactiveCluster.keyValuesAt(commitIndex).join(" ") || "none",
  };
  return (
    <div class="stack selected" role="group" aria-labelledby="selected">
      <div class="row spread">
        <h2 id="selected">Server S{id}</h2>
        <p class="legend">Click a server to select it, or a link to cut it</p>
      </div>
      <dl>
        {Object.entries(facts).map(([name, fact]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{fact}</dd>
          </div>
        ))}
      </dl>
      <div class="row spread">
        <div class="row">
          <ActionButton
            runAction={runAction}
            actionIfEnabled={() => interactiveCluster.setRunning(id, isDown)}
          >
            {isDown ? "Start" : "Stop"}
          </ActionButton>
          <ActionButton
            runAction={runAction}
            actionIfEnabled={timer !== null && (() => interactiveCluster.fireElectionTimeout(id))}
          >
            Time out
          </ActionButton>
          <ActionButton
            runAction={runAction}
            actionIfEnabled={commitIndex > baseIndex && (() => interactiveCluster.takeSnapshot(id))}
          >
            Snapshot
          </ActionButton>
        </div>
        <div class="row">
          <span class="muted">Links</span>
          {frame.servers
            .filter((peer) => peer !== server)
            .map((peer) => (
              <label key={peer.id} class="check">
                <input
                  type="checkbox"
                  aria-label={`Link to S${peer.id}`}
                  checked={!isLinkCut(frame, id, peer.id)}
                  onChange={({ currentTarget }) =>
                    runAction(() => interactiveCluster.setLinkConnected(id, peer.id, currentTarget.checked))
                  }
                />
                S{peer.id}
              </label>
            ))}
        </div>
      </div>
    </div>
  );
}
