import type { IncomingMessage } from 'node:http'
import { TelepathineError } from '../../common/errors.js'
import type { Dispatcher, ScheduleInfo } from '../../work/index.js'
import { refusalOf, Refusal } from '../errors.js'
import type { Exchange } from '../exchange.js'
import { listPieces } from '../json-pieces.js'
import type { Route } from '../routes.js'
import { listedError } from './job-error.js'

/**
 * Routes for the schedules in this peer's queue. The `name` in their paths is the id of a schedule.
 *
 * @param maySeeJobs whether a request may read the outcomes of jobs
 */
export function scheduleRoutes(work: Dispatcher, maySeeJobs: (request: IncomingMessage) => boolean): Route[] {
  /** A route that changes one schedule. */
  const change = (
    method: 'POST' | 'DELETE',
    path: string,
    summary: string,
    act: (name: string) => Promise<boolean>,
  ): Route => ({
    method,
    path,
    writes: true,
    summary,
    gives: { 204: null },
    answer: async (exchange) => {
      if (!(await act(exchange.parameter('name')))) throw unknown()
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
      answer: async (exchange) => {
        const showsErrors = maySeeJobs(exchange.request)
        const schedules = await schedulesOf(work)
        await exchange.jsonInPieces(listPieces(schedules.map((info) => infoOf(info, showsErrors))))
      },
    },
    {
      method: 'POST',
      path: '/schedules/:name*',
      writes: true,
      summary: "Enqueues a schedule's job now. The response contains the job's token and the URL of its outcome.",
      gives: { 202: {} },
      answer: async (exchange: Exchange) => {
        const token = await work.runSchedule(exchange.parameter('name'))
        if (token === undefined) throw unknown()
        exchange.json(202, { token }, { location: `${exchange.root}/jobs/${token}` })
      },
    },
    change('DELETE', '/schedules/:name*', 'Removes a schedule.', (name) => work.unschedule(name)),
    change('POST', '/pauses/:name*', 'Pauses a schedule.', (name) => work.pauseSchedule(name)),
    change('DELETE', '/pauses/:name*', 'Resumes a paused schedule.', (name) => work.resumeSchedule(name)),
  ]
}

async function schedulesOf(work: Dispatcher): Promise<ScheduleInfo[]> {
  if (!work.hasQueue) return []
  try {
    return await work.schedules()
  } catch (error) {
    // the queue engine has no schedules
    if (error instanceof TelepathineError && error.code === 'ERR_OPTION') return []
    throw error
  }
}

function infoOf({ lastError, ...rest }: ScheduleInfo, showsErrors: boolean): object {
  if (lastError === undefined) return rest
  const { code } = refusalOf(lastError)
  // the text and the data of an error can contain the job's input
  return {
    ...rest,
    lastError: showsErrors ? listedError(lastError) : { code, message: 'the error message requires the access token' },
  }
}

function unknown(): Refusal {
  return new Refusal(404, 'ERR_KEY', 'no schedule has this name')
}
