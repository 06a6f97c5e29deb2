/**
 * Message channels between processes on one machine, with forwarding to other channels and machines.
 *
 * @packageDocumentation
 */
export { NCAgent, type NCAgentEvents, type NCAgentOptions } from './agent/agent.js'
export type { ClientInfo as NCClientInfo } from './agent/agent-connection.js'
export { readConfig, type NCChannelConfig, type NCConfig } from './config.js'
export type { NCPacket } from './packet.js'
export { NCServer, type NCServerEvents } from './server/server.js'
