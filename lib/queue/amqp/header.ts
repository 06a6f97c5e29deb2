import { randomBytes } from 'node:crypto'
import type { ConsumeMessage, MessagePropertyHeaders } from 'amqplib'

/** A job's metadata, which is stored in the headers of its message. */
export interface JobHeader {
  readonly attempt: number
  /** Uniquely identifies the job, even among jobs with the same idempotency key. */
  readonly jobId: string
  /** The number of times that the job has been requeued. */
  readonly serial: number
  readonly isKeyed: boolean
  /** The earliest time at which the job can start, as Unix time in ms. */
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
 * Returns an ID for a revision of a job. Each requeue creates a new revision. Several messages can have the same
 * revision if a publisher confirm was lost and the publish was retried.
 */
export function getRevisionId(token: string, { jobId, serial }: JobHeader): string {
  return `${token} ${jobId} ${serial}`
}

/** Returns how many times a quorum queue has delivered a message and then requeued it. */
export function getRequeueCount({ properties: { headers = {} } }: ConsumeMessage): number {
  // Since RabbitMQ 4.3, `x-delivery-count` counts only failures.
  return Number(headers['x-acquired-count'] ?? headers['x-delivery-count'] ?? 0)
}

export function randomId(): string {
  return randomBytes(9).toString('base64url')
}
