import type { IncomingMessage } from 'node:http'
import { TelepathineError } from '../../common/errors.js'
import type { Dispatcher, ScheduleInfo } from '../../work/index.js'
import { toHTTPError, HTTPError } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { arrayChunks } from '../json-chunks.js'
import type { Route } from '../routes.js'
import { serializeJobError } from './job-error.js'

/**
 * Routes for the schedules in this peer's queue. The `name` path parameter is the schedule's ID.
 *
 * @param maySeeJobs returns whether a request is allowed to read job outcomes
 */
export function scheduleRoutes(work: Dispatcher, maySeeJobs: (request: IncomingMessage) => boolean): Route[] {
  /** Creates a route that modifies one schedule. */
  const mutationRoute = (
    method: 'POST' | 'DELETE',
    path: string,
    summary: string,
    act: (name: string) => Promise<boolean>,
  ): Route => ({
    method,
    path,
    writes: true,
    summary,
    responses: { 204: null },
    handler: async (exchange) => {
      if (!(await act(exchange.parameter('name')))) throw notFoundError()
      exchange.empty(204)
    },
  })
  return [
    {
      method: 'GET',
      path: '/schedules',
      writes: false,
      summary:
        'Lists all schedules with their next run time, last job and its outcome. The list is empty unless the peer ' +
        'has a queue that supports schedules.',
      handler: async (exchange) => {
        const showsErrors = maySeeJobs(exchange.request)
        const schedules = await listSchedules(work)
        await exchange.streamJSON(arrayChunks(schedules.map((info) => toScheduleRow(info, showsErrors))))
      },
    },
    {
      method: 'POST',
      path: '/schedules/:name*',
      writes: true,
      summary: "Enqueues a schedule's job now. The response contains the job's token and the URL of its outcome.",
      rejects: { headers: ['Idempotency-Key'] },
      responses: { 202: {} },
      handler: async (exchange: Exchange) => {
        const token = await work.runSchedule(exchange.parameter('name'))
        if (token === undefined) throw notFoundError()
        exchange.json(202, { token }, { location: `${exchange.root}/jobs/${token}` })
      },
    },
    mutationRoute('DELETE', '/schedules/:name*', 'Removes a schedule.', (name) => work.unschedule(name)),
    mutationRoute('POST', '/pauses/:name*', 'Pauses a schedule.', (name) => work.pauseSchedule(name)),
    mutationRoute('DELETE', '/pauses/:name*', 'Resumes a paused schedule.', (name) => work.resumeSchedule(name)),
  ]
}

async function listSchedules(work: Dispatcher): Promise<ScheduleInfo[]> {
  if (!work.hasQueue) return []
  try {
    return await work.schedules()
  } catch (error) {
    // The queue engine doesn't support schedules.
    if (error instanceof TelepathineError && error.code === 'ERR_OPTION') return []
    throw error
  }
}

function toScheduleRow({ lastError, ...rest }: ScheduleInfo, showsErrors: boolean): object {
  if (lastError === undefined) return rest
  const { code } = toHTTPError(lastError)
  // Hide the error's message and data from clients without write access, because they can contain the job's input.
  return {
    ...rest,
    lastError: showsErrors
      ? serializeJobError(lastError)
      : { code, message: 'the error message requires the access token' },
  }
}

function notFoundError(): HTTPError {
  return new HTTPError(404, 'ERR_KEY', 'no schedule has this name')
}
