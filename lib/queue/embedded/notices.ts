/**
 * The change notifications that the processes of an embedded queue send to each other. Each notification is one line:
 *
 * - `job <service>`: jobs with this job name are ready or delayed, or have a free slot (`*` stands for any job name)
 * - `out <token>`: a job has an outcome
 * - `cancel <token>`: a job was cancelled
 * - `lock <process> <id>`: a lock request was granted
 */

/**
 * The notification that tells a process that it might have missed other notifications, and must recheck the queue
 * itself.
 */
export const recheckNotification = 'look'

/**
 * Converts a job name for use in a change notification. It is truncated at its first newline, because a notification is
 * a single line.
 */
export function toSingleLineName(service: string): string {
  const end = service.indexOf('\n')
  return end < 0 ? service : service.slice(0, end)
}

export interface SiblingListener {
  /**
   * Called with each change notification from another process, or with {@link recheckNotification} if some might have
   * been missed.
   */
  onNotice(line: string): void
  /** Called when the operating system reports that a process is gone. */
  onProcessDied(id: string): void
}
