// The start of the console.

import "uplot/dist/uPlot.min.css";
import "./style/frame.css";
import "./style/controls.css";
import "./style/lists.css";
import "./style/parts.css";
import "./style/narrow.css";
import "./style/approval.css";
import { render } from "preact";
import { watchConnection } from "./api/connection";
import { App } from "./frame/App";
import { startRouter } from "./frame/router";
import { guardTexts } from "./ui/text";

guardTexts();
render(<App />, document.getElementById("console") as HTMLElement);
watchConnection();
void startRouter();
