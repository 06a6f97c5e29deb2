/**
 * What the processes of an embedded queue report to each other. A notice is one line:
 *
 * - `job <service>`: jobs are ready or delayed, with `*` for any service
 * - `out <token>`: a job has an outcome
 * - `cancel <token>`: a job was cancelled
 * - `lock <process> <id>`: a request has its lock
 */

/** Notifies a process that it may have missed notices, and has to look at the queue itself. */
export const recheckNotice = 'look'

/** As much of a service's name as its notice carries to another process. */
export function toNoticeName(service: string): string {
  const end = service.indexOf('\n')
  return end < 0 ? service : service.slice(0, end)
}

export interface SiblingListener {
  /** A notice from another process; {@link lookLine} if some may have been missed. */
  onNotice(line: string): void
  /** The operating system reports that the process is gone. */
  onProcessDied(id: string): void
}
