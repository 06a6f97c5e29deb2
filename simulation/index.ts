/**
 * Simulates an entire cluster in one process, using virtual time, for testing.
 *
 * @packageDocumentation
 */
export { Simulation, type PeerTraffic, type SimulationOptions, type SimulationStats } from './simulation.js'
export type { Bandwidth } from './world/bandwidth.js'
export type { ConditionChanges, Conditions } from './world/conditions.js'
export type { Network } from './world/network.js'
export type { Violation } from './checks/checker.js'
export type { Count, TrafficClass } from './world/traffic.js'
