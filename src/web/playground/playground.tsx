import { useEffect, useState } from "preact/hooks";
import { parseScenario } from "../../sim/scenario/scenario.ts";
import { Header } from "../shared/header.tsx";
import { Guide } from "./guide.tsx";
import { InteractiveClusterView } from "./live-view.tsx";
import { scenarioFiles } from "./scenario-files.ts" with { type: "macro" };
import { ScenarioView } from "./scenario-view.tsx";
import { SimulationView } from "./simulation-view.tsx";

const SCENARIOS = new Map(scenarioFiles().map(({ name, text }) => [name, parseScenario(text)]));

/** Whether the page is served by `raftkv simulate --open`, instead of by a frontend. */
const IS_SERVED_BY_SIMULATOR = new URLSearchParams(location.search).has("simulation");

/** Returns the view that the URL selects: "live", "simulation", or the name of a scenario. */
function selectedView(): string {
  const name = location.hash.slice(1);
  if (SCENARIOS.has(name) || name === "live") return name;
  return IS_SERVED_BY_SIMULATOR ? "simulation" : "live";
}

export function Playground() {
  const [view, setView] = useState(selectedView);
  useEffect(() => {
    const update = (): void => setView(selectedView());
    addEventListener("hashchange", update);
    update();
    return () => removeEventListener("hashchange", update);
  }, []);
  const scenario = SCENARIOS.get(view);
  return (
    <>
      <Header currentPage="Playground" isServedWithoutCluster={IS_SERVED_BY_SIMULATOR} />
      <main>
        <div class="row spread">
          <div>
            <h1>Raft playground</h1>
            <p class="muted">
              The consensus code of RaftKV in slow motion. Nothing here touches a real cluster.
            </p>
          </div>
          <label class="picker">
            Show
            <select value={view} onChange={({ currentTarget }) => (location.hash = currentTarget.value)}>
              {IS_SERVED_BY_SIMULATOR && <option value="simulation">Simulated run</option>}
              <option value="live">Live: five servers to play with</option>
              <optgroup label="Scenarios">
                {Array.from(SCENARIOS.keys(), (name) => (
                  <option key={name} value={name}>
                    {name.replaceAll("-", " ")}
                  </option>
                ))}
              </optgroup>
            </select>
          </label>
        </div>
        {view === "live" && <InteractiveClusterView />}
        {view === "simulation" && <SimulationView />}
        {scenario !== undefined && <ScenarioView key={view} scenario={scenario} />}
        <Guide />
      </main>
    </>
  );
}
