import { render } from "preact";
import { Header } from "../shared/header.tsx";

render(<Header current="Cluster" />, document.body);
