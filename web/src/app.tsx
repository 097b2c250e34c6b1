import { render } from "preact";
import { App } from "./shell/App";
import "@fontsource-variable/inter/wght.css";
import "./styles/base.css";
import "./styles/components.css";
import "./styles/forms.css";
import "./styles/guests.css";
import "./styles/pages.css";
import "./styles/shell.css";
import "./styles/tables.css";

render(<App />, document.body);
