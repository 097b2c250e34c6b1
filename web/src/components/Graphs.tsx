import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { language, t } from "@/lib/i18n";
import "uplot/dist/uPlot.min.css";
import { useApi } from "@/api";
import { bytes, dateTime, percent } from "@/lib/format";
import { preference } from "@/state/preferences";
import { Card, Empty, Loaded, Segmented } from "@/ui";

export interface Graph {
  title: string;
  unit: keyof typeof UNITS;
  /** Maps each column of `rrddata` to its label. */
  series: Record<string, string>;
}
type Sample = Record<string, number | undefined> & { time: number };

const POWERS_OF_TWO = Array.from({ length: 53 }, (_, power) => 2 ** power);
const UNITS = {
  fraction: { format: percent, leastMax: 0.05, steps: {} },
  number: { format: (value: number) => value.toFixed(2), leastMax: 1, steps: {} },
  bytes: { format: bytes, leastMax: 1024, steps: { incrs: POWERS_OF_TWO } },
  rate: { format: (value: number) => `${bytes(value)}/s`, leastMax: 1024, steps: { incrs: POWERS_OF_TWO } },
};
const TIMEFRAMES = { hour: t`Hour`, day: t`Day`, week: t`Week`, month: t`Month`, year: t`Year` };
// These colours are legible in both themes, so a theme change needs no redraw.
const COLORS = ["#4c7cf3", "#14a392"];
const AXIS = {
  stroke: "#7a8598",
  font: '11px "Inter Variable"',
  ticks: { show: false },
  grid: { stroke: "#8893a626", width: 1 },
};
const HEIGHT = 160;

const timeframe = preference<keyof typeof TIMEFRAMES>("timeframe", "hour");

const hasValues = (sample: Sample) => Object.keys(sample).length > 1;

function timeLabels(_plot: uPlot, ticks: number[]): string[] {
  const showDays = ticks[1] - ticks[0] >= 23 * 3600;
  const parts = showDays
    ? ({ month: "2-digit", day: "2-digit" } as const)
    : ({ timeStyle: "short", hourCycle: "h23" } as const);
  const format = new Intl.DateTimeFormat(language === "en" ? "en-CA" : language, parts);
  return ticks.map((tick) => (tick % 60 ? "" : format.format(tick * 1000)));
}

function plotOptions(graph: Graph, width: number): uPlot.Options {
  const { format, leastMax, steps } = UNITS[graph.unit];
  return {
    width,
    height: HEIGHT,
    cursor: { y: false },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(max * 1.1, leastMax)] } },
    axes: [
      { ...AXIS, size: 26, values: timeLabels, grid: { show: false } },
      { ...AXIS, ...steps, size: 66, values: (_plot, ticks) => ticks.map((tick) => format(tick)) },
    ],
    series: [
      { label: t`Time`, value: (_plot, time) => dateTime(time) },
      ...Object.values(graph.series).map(
        (label, index): uPlot.Series => ({
          label,
          stroke: COLORS[index],
          fill: index ? undefined : `${COLORS[0]}22`,
          width: 1.5,
          points: { show: false },
          value: (_plot, value) => (value === null ? "–" : format(value)),
        }),
      ),
    ],
  };
}

function Plot({ graph, samples }: { graph: Graph; samples: Sample[] }) {
  const box = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (!box.current) return;
    // A new guest would otherwise show a mostly empty period.
    const shown = samples.slice(samples.findIndex(hasValues));
    const columns = Object.keys(graph.series).map((name) => shown.map((sample) => sample[name] ?? null));
    const plot = new uPlot(
      plotOptions(graph, box.current.clientWidth),
      [shown.map(({ time }) => time), ...columns],
      box.current,
    );
    const resizes = new ResizeObserver(([entry]) =>
      requestAnimationFrame(() => plot.setSize({ width: entry.contentRect.width, height: HEIGHT })),
    );
    resizes.observe(box.current);
    return () => {
      resizes.disconnect();
      plot.destroy();
    };
  }, [samples]);
  return <div ref={box} class="plot" role="img" aria-label={t`${graph.title} graph`} />;
}

/** The usage history of the node, guest or storage at `path`. */
export function Graphs({ path, graphs }: { path: string; graphs: Graph[] }) {
  const query = useApi<Sample[]>(`${path}/rrddata`, { timeframe: timeframe.value }, { live: false, pollMs: 60_000 });
  return (
    <Card
      title={t`Usage history`}
      toolbar={
        <Segmented
          label={t`Period`}
          options={TIMEFRAMES}
          value={timeframe.value}
          onChange={(value) => {
            timeframe.value = value;
          }}
        />
      }
    >
      <Loaded query={query}>
        {(samples) =>
          samples.filter(hasValues).length < 2 ? (
            <Empty>{t`Not enough samples have been recorded in this period.`}</Empty>
          ) : (
            <div class="columns">
              {graphs.map((graph) => (
                <div key={graph.title}>
                  <h3>{graph.title}</h3>
                  <Plot graph={graph} samples={samples} />
                </div>
              ))}
            </div>
          )
        }
      </Loaded>
    </Card>
  );
}
