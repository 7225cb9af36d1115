// Chooses between the login form and the screen that the URL names.

import "./app.css";

import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect } from "preact/hooks";
import { Card, EmptyState, ErrorBox, Page } from "../components";
import { links, useRoute, type Route } from "../router";
import { CompareScreen } from "../screens/compare";
import { DatasetsScreen } from "../screens/datasets";
import { DeploymentsScreen } from "../screens/deployments";
import { EventsScreen } from "../screens/events";
import { FleetScreen } from "../screens/fleet";
import { GateScreen } from "../screens/gate";
import { HomeScreen } from "../screens/home";
import { MlflowScreen } from "../screens/mlflow";
import { ModelsScreen } from "../screens/models";
import { PipelinesScreen } from "../screens/pipelines";
import { RunScreen } from "../screens/run";
import { RunsScreen } from "../screens/runs";
import { SweepScreen } from "../screens/sweep";
import { sessionStore } from "../session";
import { useStore } from "../store";
import { Frame } from "./Frame";
import { Login, SessionLoader } from "./Login";

function screenOf({ screen, name }: Route): ComponentChildren {
  switch (screen) {
    case "": return <HomeScreen />;
    case "runs": return name ? <RunScreen name={name} /> : <RunsScreen />;
    case "pipelines": return <PipelinesScreen />;
    case "gates": return <GateScreen task={name} />;
    case "sweeps": return <SweepScreen stage={name} />;
    case "compare": return <CompareScreen />;
    case "mlflow": return <MlflowScreen id={name} />;
    case "models": return <ModelsScreen name={name} />;
    case "datasets": return <DatasetsScreen name={name} />;
    case "deployments": return <DeploymentsScreen name={name} />;
    case "fleet": return <FleetScreen />;
    case "events": return <EventsScreen />;
    default: return (
      <Page title="Page not found">
        <Card><EmptyState title="This address has no page"><a href={links.home()}>Go to the home page</a></EmptyState></Card>
      </Page>
    );
  }
}

/** Shows a screen. If rendering it fails, the navigation keeps working. */
function Screen({ route }: { route: Route }) {
  const [error, reset] = useErrorBoundary((thrown) => reportError(thrown)) as [unknown, () => void];
  useLayoutEffect(() => scrollTo(0, 0), []);
  useEffect(() => (error ? reset() : undefined), [route]);
  if (!error) return <>{screenOf(route)}</>;
  return <ErrorBox error={new Error(`failed to show this page: ${error instanceof Error ? error.message : "unknown error"}`)} onRetry={reset} />;
}

export function App() {
  const session = useStore(sessionStore);
  const route = useRoute();
  if (route.screen === "login" || session === null) return <Login route={route} />;
  if (session === undefined) return <SessionLoader />;
  return <Frame session={session}><Screen key={`${route.screen}/${route.name}`} route={route} /></Frame>;
}
