/** Reasons to disable an action that the server would refuse because of the cluster's state. */
import { onlineNodes, quorate } from "./cluster";

export function nodeOffline(node: string): string | undefined {
  return onlineNodes.value.includes(node) ? undefined : `Node ${node} is offline`;
}

export function noQuorum(): string | undefined {
  return quorate.value ? undefined : "The cluster has no quorum";
}
