import { type Graph, Graphs } from "@/components/Graphs";

const GRAPHS: Graph[] = [
  { title: "CPU", unit: "fraction", series: { cpu: "Used" } },
  { title: "Memory", unit: "bytes", series: { memused: "Used", memtotal: "Total" } },
];

/** A module of its own, so that the chart library is not part of the first load. */
export default function Trends() {
  return <Graphs path="/cluster" graphs={GRAPHS} />;
}
