import { type Graph, Graphs } from "@/components/Graphs";
import { t } from "@/lib/i18n";

const GRAPHS: Graph[] = [
  { title: "CPU", unit: "fraction", series: { cpu: t`Used` } },
  { title: t`Memory`, unit: "bytes", series: { memused: t`Used`, memtotal: t`Total` } },
];

/** A module of its own, so that the chart library is not part of the first load. */
export default function Trends() {
  return <Graphs path="/cluster" graphs={GRAPHS} />;
}
