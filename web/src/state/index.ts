export { session } from "@/api/credentials";
export * from "./availability";
export * from "./cluster";
export * from "./permissions";
export * from "./route";
