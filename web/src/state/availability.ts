/** Reasons to disable an action that the server would refuse because of the cluster's state. */
import { t } from "@/lib/i18n";
import { onlineNodes, quorate } from "./cluster";

export function nodeOffline(node: string): string | undefined {
  return onlineNodes.value.includes(node) ? undefined : t`Node ${node} is offline`;
}

export function noQuorum(): string | undefined {
  return quorate.value ? undefined : t`The cluster has no quorum`;
}
