/**
 * Simulates a whole cluster in one process, on virtual time, for tests.
 *
 * @packageDocumentation
 */
export { Simulation, type PeerTraffic, type SimulationOptions, type SimulationStats } from './simulation.js'
export type { Bandwidth } from './world/bandwidth.js'
export type { ConditionChanges, Conditions } from './world/conditions.js'
export type { Network } from './world/network.js'
export type { Violation } from './checks/checker.js'
export type { Count, TrafficClass } from './world/traffic.js'
