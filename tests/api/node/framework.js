// Runs two commands with npm's mesos-framework, and prints their updates: node framework.js HOST PORT
import { IncomingMessage } from "node:http";
import framework from "mesos-framework";

// The library takes each "data" event for at most one record, but Node.js 26 joins chunks that arrive together.
const { emit } = IncomingMessage.prototype;
IncomingMessage.prototype.emit = function (name, data, ...rest) {
  if (name !== "data" || !this.headers["mesos-stream-id"]) return emit.call(this, name, data, ...rest);
  for (const record of data.split(/(?<=\})(?=\d+\n)/)) emit.call(this, name, record);
  return true;
};

const Mesos = framework.Mesos.getMesos();
const scheduler = new framework.Scheduler({
  masterUrl: process.argv[2],
  port: process.argv[3],
  frameworkName: "from-npm",
  logging: { level: "error" },
  restartStates: [],
  tasks: {
    check: {
      instances: 2,
      commandInfo: new Mesos.CommandInfo(null, null, true, 'test -d "$MESOS_SANDBOX"'),
      resources: { cpus: 0.1, mem: 32, ports: 1, disk: 0 },
    },
  },
});

let ended = 0;
scheduler.on("update", ({ status }) => {
  console.log(status.state);
  if (status.state !== "TASK_RUNNING" && ++ended === 2) scheduler.teardown();
});
scheduler.on("sent_teardown", () => process.exit(0));
scheduler.on("error", (error) => {
  if (ended === 2) return; // the stream closes with the teardown
  console.error(error);
  process.exit(1);
});
scheduler.on("ready", () => scheduler.subscribe());
