import { randomBytes } from 'node:crypto'
import type { ConsumeMessage, MessagePropertyHeaders } from 'amqplib'

/** What is stored about a job beside its bytes, in the headers of its message. */
export interface JobHeader {
  readonly attempt: number
  /** Unique to the job, even among jobs with the same key. */
  readonly jobId: string
  /** How often the job was requeued. */
  readonly serial: number
  readonly isKeyed: boolean
  /** Unix time, milliseconds. */
  readonly dueAt: number
}

export function decodeHeader(headers: MessagePropertyHeaders = {}): JobHeader {
  return {
    attempt: Number(headers['attempt'] ?? 1),
    jobId: String(headers['copy']),
    serial: Number(headers['serial'] ?? 0),
    isKeyed: headers['keyed'] === true,
    dueAt: Number(headers['due'] ?? 0),
  }
}

export function encodeHeader({ attempt, jobId, serial, isKeyed, dueAt }: JobHeader): MessagePropertyHeaders {
  return { attempt, copy: jobId, serial, keyed: isKeyed, due: dueAt }
}

/**
 * Identifies a revision of a job, which each requeue replaces by the next one. Several messages may have the same
 * revision, if one was published again because its confirmation was lost.
 */
export function revisionOf(token: string, { jobId, serial }: JobHeader): string {
  return `${token} ${jobId} ${serial}`
}

/** How often a quorum queue has delivered a message and got it back. */
export function getRequeueCount({ properties: { headers = {} } }: ConsumeMessage): number {
  // since RabbitMQ 4.3, `x-delivery-count` counts only failures
  return Number(headers['x-acquired-count'] ?? headers['x-delivery-count'] ?? 0)
}

export function randomId(): string {
  return randomBytes(9).toString('base64url')
}
