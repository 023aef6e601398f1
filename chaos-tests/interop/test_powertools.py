"""Powertools for AWS Lambda, in a zip file as its users pack it."""

import importlib.metadata
import json

import pytest
from lambda_functions import Function, offline_node
from support import until

PACKAGES = ["aws-lambda-powertools", "jmespath", "pydantic", "pydantic-core", "annotated-types", "typing-extensions", "typing-inspection"]
HANDLER = """
from aws_lambda_powertools import Logger, Metrics
from aws_lambda_powertools.event_handler import LambdaFunctionUrlResolver
from aws_lambda_powertools.utilities.data_classes import EventBridgeEvent, LambdaFunctionUrlEvent
from aws_lambda_powertools.utilities.parser import parse
from aws_lambda_powertools.utilities.parser.models import EventBridgeModel, LambdaFunctionUrlModel

logger, metrics, app = Logger(), Metrics(namespace="Shop"), LambdaFunctionUrlResolver(enable_validation=True)

@app.post("/orders/<number>")
def order(number: int, cups: int):
    request = LambdaFunctionUrlEvent(app.current_event.raw_event)
    source = parse(request.raw_event, LambdaFunctionUrlModel).requestContext.http.sourceIp
    return {"number": number, "cups": cups, "body": request.json_body, "source": str(source)}

@logger.inject_lambda_context
@metrics.log_metrics(capture_cold_start_metric=True)
def handler(event, context):
    metrics.add_metric(name="Orders", unit="Count", value=1)
    logger.info("ordered")
    logger.warning("low on tea")
    if "rawPath" in event:
        return app.resolve(event, context)
    if "detail-type" in event:
        parsed, wrapped = parse(event, EventBridgeModel), EventBridgeEvent(event)
        return [parsed.source, parsed.detail_type, parsed.resources, parsed.detail, wrapped.account, wrapped.region]
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    packed = [file for package in PACKAGES for file in importlib.metadata.files(package)]
    files = {"app.py": HANDLER} | {str(file): file.read_binary() for file in packed if ".." not in str(file) and file.suffix != ".pyc"}
    with offline_node(tmp_path_factory.mktemp("powertools")) as cluster:
        yield Function(cluster, "shop", files, env={"POWERTOOLS_SERVICE_NAME": "shop"}, MemorySize=256)


def test_logger_and_metrics(shop):
    first, second = shop.invoke({}), shop.invoke({})
    expected = {"message": "ordered", "function_name": "shop", "function_memory_size": "256", "function_arn": shop.arn}
    for invocation, is_cold in [(first, True), (second, False)]:
        (record,) = [record for record in invocation.records if record.get("level") == "INFO"]
        assert record.items() >= {**expected, "function_request_id": invocation.id, "cold_start": is_cold}.items()
        assert record["xray_trace_id"].startswith("1-")
        assert sum("low on tea" in line for line in invocation.tail) == 1, "the root logger does not repeat it"
        metrics = [record["_aws"]["CloudWatchMetrics"][0]["Metrics"][0]["Name"] for record in invocation.records if "_aws" in record]
        assert sorted(metrics) == ["ColdStart"] * is_cold + ["Orders"]


def test_the_event_handler(shop):
    post = lambda path: shop.cluster.http("POST", f"/function/shop{path}", {"tea": "green"})
    assert post("/orders/7?cups=2").json() == {"number": 7, "cups": 2, "body": {"tea": "green"}, "source": "127.0.0.1/32"}
    assert [post(path).status_code for path in ("/orders/7?cups=many", "/other")] == [422, 404]


def test_schedules_and_events_have_the_form_of_eventbridge(shop):
    cluster = shop.cluster
    shop.change_spec(schedules=[{"name": "yearly", "cron": "0 0 1 7 *"}], events=[{"type": "order"}])
    cluster.api("POST", "/v1/functions/shop/schedules/yearly/run")
    event = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "till", "ce-type": "order"}
    cluster.api("POST", "/events", {"cups": 2}, headers=event)

    def results():
        ended = cluster.api("GET", "/v1/invocations?function=shop&state=succeeded")
        found = [cluster.api("GET", f"/v1/invocations/{one['id']}/result") for one in ended]
        return sorted(filter(None, found), key=json.dumps)

    until(lambda: len(results()) == 2)
    assert results() == [
        ["aws.events", "Scheduled Event", ["arn:aws:events:eu-west-1:000000000000:rule/yearly"], {}, "000000000000", "eu-west-1"],
        ["till", "order", [], {"cups": 2}, "000000000000", "eu-west-1"],
    ]


def test_the_logger_obeys_the_application_log_level(shop):
    shop.aws.update_function_configuration(FunctionName="shop", LoggingConfig={"LogFormat": "JSON", "ApplicationLogLevel": "WARN"})
    shop.aws.get_waiter("function_updated_v2").wait(FunctionName="shop", WaiterConfig={"Delay": 0.2})
    assert [record["message"] for record in shop.invoke({}).records if "level" in record] == ["low on tea"]
